// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// catPrefix marks the README's commands that only display a file written by the operator.
const catPrefix = "cat "

// readmeSessions returns the README's two console sessions: enrolment with SSH and without SSH.
func readmeSessions(t *testing.T, module string) (withSSH, withoutSSH []mdtest.Exchange) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(module, "README.md"))
	must.OK(t, err)
	var found [][]mdtest.Exchange
	for _, b := range mdtest.ParseBlocks(string(text)) {
		if b.Lang == "console" {
			exchanges, err := mdtest.ParseExchanges(b.Text)
			must.OK(t, err)
			found = append(found, exchanges)
		}
	}
	if len(found) != 2 {
		t.Fatalf("the README has %d console sessions, want 2", len(found))
	}
	return found[0], found[1]
}

// wantLines checks that output contains each line of sample. The order does not matter, because
// omen works on several hosts concurrently.
func wantLines(t *testing.T, sample, output string) {
	t.Helper()
	for command := range strings.SplitSeq(sample, "\n") {
		if d := mdtest.DiffOutput("…\n"+command+"\n…", output); len(d) > 0 && command != "…" {
			t.Fatalf("the output lacks %q:\n%s", command, output)
		}
	}
}

// countCommands returns the number of commands in session that run on hosts whose names start with
// hostPrefix.
func countCommands(session []mdtest.Exchange, hostPrefix string) (n float64) {
	for _, exchange := range session {
		if strings.HasPrefix(exchange.Host, hostPrefix) && !strings.HasPrefix(exchange.Command, catPrefix) {
			n++
		}
	}
	return n
}

var fileWritePattern = regexp.MustCompile(`>|\b(editor|vi|nano|tee|sed -i)\b`)

// countManualFiles returns the number of files that the operator has to write on hosts other than
// the server.
func countManualFiles(session []mdtest.Exchange) (n float64) {
	for _, exchange := range session {
		if exchange.Host != "bao" && (fileWritePattern.MatchString(exchange.Command) || strings.HasPrefix(exchange.Command, catPrefix)) {
			n++
		}
	}
	return n
}

// wantServed checks that nginx on a host serves a certificate for dnsName that chains to roots.
func wantServed(t *testing.T, roots, hostName, dnsName string) {
	t.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(roots)) {
		t.Fatalf("no root: %s", roots)
	}
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	conn, err := tls.DialWithDialer(dialer, "tcp", hostAddress(hostName)+":443", &tls.Config{RootCAs: pool, ServerName: dnsName, MinVersion: tls.VersionTLS12})
	if err != nil {
		t.Fatalf("%s: %v", hostName, err)
	}
	_ = conn.Close()
}

// metricLimits holds the maximum value of each metric that TestFirstHour measures.
var metricLimits = map[string]float64{
	"first_host_commands": 5, "next_host_commands": 0, "next_host_commands_no_ssh": 2,
	"next_host_fleet_lines": 2, "host_files_by_hand": 0, "first_hour_seconds": 60,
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
