// Formats the results as Markdown, and replaces their sections in docs/BENCHMARKS.md.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

const (
	chartFile = "benchmarks-peers.svg"
	// otherLoadMax is the number of cores that other processes may use before the results are marked as unreliable.
	otherLoadMax = 0.3
)

type report struct {
	date time.Time
	// products has Chancery first, then Vault, then any others.
	products []product
	rows     []row
	// deliveries has Chancery's agent and then SPIRE's, if the case deliveryName ran.
	deliveries   []delivery
	deliveryName string
	disks        []diskResult
}

type product struct {
	version    string
	idleMemory memory
}

type row struct {
	benchmarkCase
	// servers has Chancery first, then SPIRE, or Vault with and without an audit device.
	servers []turns
}

// comparison is one line of the summary table and of the chart.
type comparison struct {
	name, chancery, peer string
	// ratio is above 1 if Chancery is better. unauditedRatio compares it with Vault without an audit device, or is 0.
	ratio, unauditedRatio float64
	// target is "" if there is none.
	target      string
	meetsTarget bool
	// cpuRatio is the peer's CPU time for each call as a multiple of Chancery's. Both are 0 if they do not apply.
	cpuRatio, cpuTarget float64
}

// write replaces the chart, and the generated sections of BENCHMARKS.md.
func (r report) write(docsDir string) error {
	path := filepath.Join(docsDir, "BENCHMARKS.md")
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	image := fmt.Sprintf("\n![A bar chart of the ratios in the table above](%s)\n", chartFile)
	text, err := replaceSection(string(content), "peers", r.summary()+image)
	if err == nil {
		text, err = replaceSection(text, "peer details", r.details())
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if err := os.WriteFile(filepath.Join(docsDir, chartFile), []byte(chart(r.comparisons())), 0o644); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(text), 0o644)
}

func (r report) summary() string {
	text, versions := &strings.Builder{}, []string{}
	for _, product := range r.products {
		versions = append(versions, product.version)
	}
	fmt.Fprintf(text, "%s; %s.\n%d cores (%s), shared with the load generator.\n", strings.Join(versions, ", "),
		r.date.Format(time.DateOnly), runtime.NumCPU(), processorName())
	if r.otherLoad() > otherLoadMax {
		fmt.Fprintf(text, "**Unreliable: other processes used %.2f cores.**\n", r.otherLoad())
	}
	text.WriteString("A ratio above 1 means that Chancery is better. Losses and missed targets are bold.\n")
	text.WriteString("The CPU ratio is the peer's CPU time for each call, divided by Chancery's.\n\n")
	text.WriteString("| Work | Chancery | Peer | Ratio | Target | Ratio if Vault does not audit | CPU ratio | Target |\n")
	text.WriteString("|---|--:|--:|--:|--:|--:|--:|--:|\n")
	for _, c := range r.comparisons() {
		fmt.Fprintf(text, "| %s | %s | %s | %s | %s | %s | %s | %s |\n",
			c.name, c.chancery, c.peer, ratioCell(c.ratio), targetCell(c.target, c.meetsTarget), ratioCell(c.unauditedRatio),
			ratioCell(c.cpuRatio), targetCell(formatTarget(c.cpuTarget), c.cpuRatio >= c.cpuTarget))
	}
	return text.String()
}

func (r report) details() string {
	text := &strings.Builder{}
	fmt.Fprintf(text, "Medians of %d turns of %s. Other processes used %.2f cores.\n\n",
		*rounds, *turnLength, r.otherLoad())
	text.WriteString("| Work | Server | Calls/s (range) | p99, ms | Server CPU, µs/call | Generator CPU, µs/call " +
		"| Resident MiB |\n|---|---|--:|--:|--:|--:|--:|\n")
	for _, row := range r.rows {
		writeDetails(text, row.name, "Chancery", row.servers[0])
		if row.operation == issueSVID {
			writeDetails(text, "", "SPIRE", row.servers[1])
			continue
		}
		writeDetails(text, "", "Vault", row.servers[1])
		writeDetails(text, "", "Vault, no audit", row.servers[2])
	}
	writeDiskDetails(text, r.disks)
	text.WriteString("\n| Idle server | Resident MiB | Of which anonymous |\n|---|--:|--:|\n")
	for _, p := range r.products {
		fmt.Fprintf(text, "| %s | %.0f | %.0f |\n", p.version, p.idleMemory.resident, p.idleMemory.anonymous)
	}
	if r.deliveries != nil {
		text.WriteString("\n| Agent | From an entry to its workload (range) | Resident MiB | Of which anonymous |\n" +
			"|---|--:|--:|--:|\n")
	}
	for _, d := range r.deliveries {
		fmt.Fprintf(text, "| %s | %s (%s to %s) | %.0f | %.0f |\n", d.version, milliseconds(d.median()),
			milliseconds(d.latencies[0]), milliseconds(d.latencies[len(d.latencies)-1]),
			d.idleMemory.resident, d.idleMemory.anonymous)
	}
	return text.String()
}

func (r report) comparisons() []comparison {
	var all []comparison
	for _, row := range r.rows {
		ours, theirs := row.servers[0].rate(), row.servers[1].rate()
		c := comparison{name: row.name, chancery: thousands(ours) + "/s", peer: thousands(theirs) + "/s",
			ratio: ours / theirs, cpuRatio: row.servers[1].serverCPU() / row.servers[0].serverCPU(),
			cpuTarget: row.cpuTarget}
		if row.operation != issueSVID {
			c.unauditedRatio = ours / row.servers[2].rate()
		}
		c.target, c.meetsTarget = formatTarget(row.target), c.ratio >= row.target
		all = append(all, c)
		if row.otherTenant {
			all = append(all, compareOtherTenant(row))
		}
	}
	all = append(all, compareDisks(r.disks)...)
	if r.deliveries != nil {
		ours, theirs := r.deliveries[0], r.deliveries[1]
		all = append(all, comparison{name: r.deliveryName, chancery: milliseconds(ours.median()),
			peer: milliseconds(theirs.median()), ratio: theirs.median().Seconds() / ours.median().Seconds()},
			compareMemory("Agent memory, against SPIRE", ours.product, theirs.product))
	}
	ours := r.products[0].idleMemory.resident
	for i, peer := range r.products[1:] {
		name, _, _ := strings.Cut(peer.version, " ")
		c := compareMemory("Idle memory, against "+name, r.products[0], peer)
		if i == 0 {
			c.target, c.meetsTarget = fmt.Sprintf("%d MiB", idleMemoryTargetMiB), ours <= idleMemoryTargetMiB
		}
		all = append(all, c)
	}
	return all
}

// otherLoad returns the number of cores that other processes used in the median turn.
func (r report) otherLoad() float64 {
	var all turns
	for _, row := range r.rows {
		all = append(all, slices.Concat(row.servers...)...)
	}
	for _, disk := range r.disks {
		all = slices.Concat(all, disk.synced, disk.deferred, disk.vault)
	}
	if all == nil {
		return 0
	}
	return all.median(func(t turn) float64 { return t.otherLoad })
}

func compareMemory(name string, chancery, peer product) comparison {
	ours, theirs := chancery.idleMemory.resident, peer.idleMemory.resident
	return comparison{name: name, chancery: fmt.Sprintf("%.0f MiB", ours), peer: fmt.Sprintf("%.0f MiB", theirs),
		ratio: theirs / ours}
}

func compareOtherTenant(row row) comparison {
	ours, theirs := row.servers[0].otherTenantP99(), row.servers[1].otherTenantP99()
	format := func(d time.Duration) string { return fmt.Sprintf("%.1f ms", d.Seconds()*1e3) }
	return comparison{
		name: "p99 of those encryptions, by another tenant", chancery: format(ours), peer: format(theirs),
		ratio:          theirs.Seconds() / ours.Seconds(),
		unauditedRatio: row.servers[2].otherTenantP99().Seconds() / ours.Seconds(),
		target:         fmt.Sprintf("%d ms", otherTenantP99Target.Milliseconds()),
		meetsTarget:    ours < otherTenantP99Target,
	}
}

func writeDetails(text *strings.Builder, work, server string, t turns) {
	rates := t.sorted(func(t turn) float64 { return t.rate })
	fmt.Fprintf(text, "| %s | %s | %s (%s to %s) | %.1f | %.0f | %.0f | %.0f |\n",
		work, server, thousands(t.rate()), thousands(rates[0]), thousands(rates[len(rates)-1]),
		t.median(func(t turn) float64 { return t.p99 })*1e3,
		t.serverCPU()*1e6,
		t.median(func(t turn) float64 { return t.generatorCPU })*1e6,
		t.median(func(t turn) float64 { return t.residentMiB }))
}

// replaceSection replaces the text between the comments that mark the named section.
func replaceSection(text, name, content string) (string, error) {
	start, end := fmt.Sprintf("<!-- begin %s -->\n", name), fmt.Sprintf("<!-- end %s -->\n", name)
	before, rest, _ := strings.Cut(text, start)
	_, after, found := strings.Cut(rest, end)
	if !found {
		return "", fmt.Errorf("the lines %q and %q are missing", start, end)
	}
	return before + start + "\n" + content + "\n" + end + after, nil
}

func ratioCell(ratio float64) string {
	switch {
	case ratio == 0:
		return ""
	case ratio < 1:
		return "**" + formatRatio(ratio) + "**"
	default:
		return formatRatio(ratio)
	}
}

func targetCell(target string, isMet bool) string {
	if target == "" || isMet {
		return target
	}
	return "**" + target + ", missed**"
}

func formatTarget(ratio float64) string {
	if ratio == 0 {
		return ""
	}
	return fmt.Sprintf("%g×", ratio)
}

// formatRatio rounds down, so that a ratio that misses a target does not appear to meet it.
func formatRatio(ratio float64) string {
	if ratio < 1 {
		return fmt.Sprintf("%.2f×", float64(int(ratio*100))/100)
	}
	return fmt.Sprintf("%.1f×", float64(int(ratio*10))/10)
}

func milliseconds(d time.Duration) string { return thousands(d.Seconds()*1e3) + " ms" }

// thousands rounds a value and separates its thousands with commas.
func thousands(value float64) string {
	digits := fmt.Sprintf("%.0f", value)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func processorName() string {
	info, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(info)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}
