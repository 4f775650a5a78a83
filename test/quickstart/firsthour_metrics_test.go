// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// readerSteps lists what a reader does in some sections of a page.
type readerSteps struct {
	commands []mdtest.Exchange
	files    map[string]string // contents, keyed by the directive's argument, such as bao:fleet.toml
}

// readSteps returns the steps in the sections of p.
func readSteps(t *testing.T, module string, p page) readerSteps {
	t.Helper()
	text := string(must.Get(mdtest.ReadPage(filepath.Join(module, p.path)))(t))
	steps := readerSteps{files: map[string]string{}}
	for _, block := range mdtest.ParseBlocks(text) {
		if !slices.Contains(p.sections, block.Section) {
			continue
		}
		if block.Lang == "console" {
			steps.commands = append(steps.commands, must.Get(mdtest.ParseExchanges(block.Text))(t)...)
			continue
		}
		for _, directive := range mdtest.Directives(text, block) {
			steps.files[directive.Argument] += block.Text
		}
	}
	return steps
}

// countCommands returns the number of commands that run on hosts whose names start with hostPrefix.
func (s readerSteps) countCommands(hostPrefix string) (n float64) {
	for _, exchange := range s.commands {
		if strings.HasPrefix(exchange.Host, hostPrefix) {
			n++
		}
	}
	return n
}

func countPageCommands(t *testing.T, module string, p page) float64 {
	t.Helper()
	return readSteps(t, module, p).countCommands("")
}

var fileWritePattern = regexp.MustCompile(`>|\b(editor|vi|nano|tee|sed -i)\b`)

// countManualFiles returns the number of files that the operator has to write on hosts other than
// the server. It omits nginx's own configuration, which names a certificate with or without Omen.
func (s readerSteps) countManualFiles() (n float64) {
	for _, exchange := range s.commands {
		if exchange.Host != "bao" && fileWritePattern.MatchString(exchange.Command) {
			n++
		}
	}
	for target := range s.files {
		if !strings.HasPrefix(target, "bao:") && !strings.Contains(target, ":/etc/nginx/") {
			n++
		}
	}
	return n
}

// countLastHostLines returns the number of lines in the last host's table in fleet.toml.
func (s readerSteps) countLastHostLines() float64 {
	file := s.files["bao:fleet.toml"]
	return float64(strings.Count(file[strings.LastIndex(file, "[host."):], "\n"))
}

// metricLimits holds the maximum value of each metric that TestFirstHour measures.
var metricLimits = map[string]float64{
	"first_host_commands": 5, "next_host_commands": 0, "next_host_commands_no_ssh": 2,
	"next_host_fleet_lines": 2, "host_files_by_hand": 0, "first_hour_seconds": 60, "restore_commands": 3,
	"safe_site_commands": 6,
}

// metricsFileEnv is the environment variable in which the benchmark passes the path for the
// metrics.
const metricsFileEnv = "OMEN_FIGURES"

// checkMetrics fails the test if a metric exceeds its limit. It also writes the metrics to the
// benchmark's file, if there is one.
func checkMetrics(t *testing.T, metrics map[string]float64) {
	t.Helper()
	for name, value := range metrics {
		t.Logf("%s %.3g", name, value)
		if limit, ok := metricLimits[name]; !ok || value > limit {
			t.Errorf("%s is %.3g, want at most %.3g", name, value, limit)
		}
	}
	if path := os.Getenv(metricsFileEnv); path != "" {
		text, err := json.Marshal(metrics)
		must.OK(t, err)
		must.OK(t, os.WriteFile(path, text, 0o600))
	}
}
