// Draws the comparisons as an SVG bar chart.

package main

import (
	"fmt"
	"html"
	"math"
	"strings"
)

// The layout, in pixels.
const (
	chartWidth = 800
	plotLeft   = 320
	plotRight  = 750
	plotTop    = 64
	rowHeight  = 34
	barHeight  = 12
)

const (
	betterColor = "#1f6fb2"
	worseColor  = "#c4501b"
	// unauditedOpacity distinguishes the bars that compare with Vault without an audit device.
	unauditedOpacity = 0.4
)

// chart uses a logarithmic axis, so that a loss and a win by the same factor have bars of the same length.
func chart(comparisons []comparison) string {
	lowest, highest := -1.0, 1.0
	for _, c := range comparisons {
		for _, ratio := range c.ratios() {
			// Leave room for the label of a bar that points left.
			lowest = min(lowest, math.Floor(math.Log2(ratio)-0.5))
			highest = max(highest, math.Ceil(math.Log2(ratio)))
		}
	}
	x := func(ratio float64) float64 {
		return plotLeft + (math.Log2(ratio)-lowest)/(highest-lowest)*(plotRight-plotLeft)
	}
	bottom := plotTop + rowHeight*len(comparisons)

	svg := &strings.Builder{}
	line := func(format string, arguments ...any) { fmt.Fprintf(svg, format+"\n", arguments...) }
	line(`<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d"`,
		chartWidth, bottom+28)
	line(`  font-family="sans-serif" font-size="12" fill="#222">`)
	line(`<rect width="100%%" height="100%%" fill="white"/>`)
	line(`<text x="12" y="24" font-size="15" font-weight="bold">Chancery relative to its peers</text>`)
	line(`<text x="12" y="44">Right of 1× is better. Dark bars: against SPIRE, or Vault with its file audit ` +
		`device. Light bars: against Vault without one.</text>`)
	for power := lowest; power <= highest; power++ {
		ratio, color := math.Exp2(power), "#ddd"
		if power == 0 {
			color = "#222"
		}
		line(`<path d="M%.1f %dV%d" stroke="%s"/>`, x(ratio), plotTop-4, bottom, color)
		line(`<text x="%.1f" y="%d" text-anchor="middle">%g×</text>`, x(ratio), bottom+16, ratio)
	}
	for i, c := range comparisons {
		top := plotTop + rowHeight*i
		line(`<text x="%d" y="%d" text-anchor="end">%s</text>`,
			plotLeft-10, top+len(c.ratios())*barHeight/2+5, html.EscapeString(c.name))
		for j, ratio := range c.ratios() {
			y, opacity := top+j*(barHeight+1), []float64{1, unauditedOpacity}[j]
			color, labelX, anchor := betterColor, x(ratio)+4, "start"
			if ratio < 1 {
				color, labelX, anchor = worseColor, x(ratio)-4, "end"
			}
			line(`<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="%s" opacity="%g"/>`,
				min(x(1), x(ratio)), y, math.Abs(x(ratio)-x(1)), barHeight, color, opacity)
			line(`<text x="%.1f" y="%d" font-size="11" text-anchor="%s">%s</text>`,
				labelX, y+barHeight-2, anchor, formatRatio(ratio))
		}
	}
	line(`</svg>`)
	return svg.String()
}

func (c comparison) ratios() []float64 {
	if c.unauditedRatio == 0 {
		return []float64{c.ratio}
	}
	return []float64{c.ratio, c.unauditedRatio}
}
