// Runs the OpenTelemetry Collector's OTLP receiver and appends one line to a file for each item: the body of a log
// record, or a span as a JSON object.
//
// Usage: otlp ADDRESS FILE
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"

	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/pdata/plog"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
)

func main() {
	file, err := os.OpenFile(os.Args[2], os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	check(err)
	sink, err := consumer.NewLogs(func(_ context.Context, logs plog.Logs) error {
		var lines []byte
		for _, resource := range logs.ResourceLogs().All() {
			for _, scope := range resource.ScopeLogs().All() {
				for _, record := range scope.LogRecords().All() {
					lines = append(lines, record.Body().AsString()+"\n"...)
				}
			}
		}
		_, err := file.Write(lines)
		return err
	})
	check(err)
	spanSink, err := consumer.NewTraces(func(_ context.Context, traces ptrace.Traces) error {
		for _, resource := range traces.ResourceSpans().All() {
			for _, scope := range resource.ScopeSpans().All() {
				for _, span := range scope.Spans().All() {
					check(json.NewEncoder(file).Encode(map[string]any{
						"instance":    resource.Resource().Attributes().AsRaw()["service.instance.id"],
						"trace":       span.TraceID().String(),
						"span":        span.SpanID().String(),
						"parent":      span.ParentSpanID().String(),
						"name":        span.Name(),
						"nanoseconds": span.EndTimestamp() - span.StartTimestamp(),
						"attributes":  span.Attributes().AsRaw(),
					}))
				}
			}
		}
		return nil
	})
	check(err)

	factory := otlpreceiver.NewFactory()
	config := factory.CreateDefaultConfig()
	check(confmap.NewFromStringMap(map[string]any{"protocols::http::endpoint": os.Args[1]}).Unmarshal(config))
	ctx := context.Background()
	receiver, err := factory.CreateLogs(ctx, receivertest.NewNopSettings(factory.Type()), config, sink)
	check(err)
	// The factory returns one shared receiver for a configuration.
	_, err = factory.CreateTraces(ctx, receivertest.NewNopSettings(factory.Type()), config, spanSink)
	check(err)
	check(receiver.Start(ctx, componenttest.NewNopHost()))
	select {}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
