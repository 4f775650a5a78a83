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

// showFile is typed to show a file that a person has written.
const showFile = "cat "

// screens are the README's two: with ssh, and without.
func screens(t *testing.T, module string) (withSSH, withoutSSH []mdtest.Exchange) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(module, "README.md"))
	must.OK(t, err)
	var found [][]mdtest.Exchange
	for _, b := range mdtest.Blocks(string(text)) {
		if b.Lang == "console" {
			exchanges, err := mdtest.Exchanges(b.Text)
			must.OK(t, err)
			found = append(found, exchanges)
		}
	}
	if len(found) != 2 {
		t.Fatalf("the README has %d screens", len(found))
	}
	return found[0], found[1]
}

// shows wants each line of a sample to be shown, in any order: hosts are worked on together.
func shows(t *testing.T, sample, shown string) {
	t.Helper()
	for line := range strings.SplitSeq(sample, "\n") {
		if d := mdtest.DifferentScreen("…\n"+line+"\n…", shown); len(d) > 0 && line != "…" {
			t.Fatalf("%q is not shown:\n%s", line, shown)
		}
	}
}

// count is how many commands are typed on machines whose name begins so.
func count(screen []mdtest.Exchange, name string) (n float64) {
	for _, e := range screen {
		if strings.HasPrefix(e.Host, name) && !strings.HasPrefix(e.Command, showFile) {
			n++
		}
	}
	return n
}

var writes = regexp.MustCompile(`>|\b(editor|vi|nano|tee|sed -i)\b`)

// byHand is how many files people write on hosts.
func byHand(screen []mdtest.Exchange) (n float64) {
	for _, e := range screen {
		if e.Host != "bao" && (writes.MatchString(e.Command) || strings.HasPrefix(e.Command, showFile)) {
			n++
		}
	}
	return n
}

// serves wants nginx on a machine to show a certificate of the fleet's CA for a name.
func serves(t *testing.T, roots, machine, name string) {
	t.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(roots)) {
		t.Fatalf("no root: %s", roots)
	}
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	connection, err := tls.DialWithDialer(dialer, "tcp", address(machine)+":443", &tls.Config{RootCAs: pool, ServerName: name, MinVersion: tls.VersionTLS12})
	if err != nil {
		t.Fatalf("%s: %v", machine, err)
	}
	_ = connection.Close()
}

// most is what a first hour may cost.
var most = map[string]float64{
	"first_host_commands": 5, "next_host_commands": 0, "next_host_commands_no_ssh": 2,
	"next_host_fleet_lines": 2, "host_files_by_hand": 0, "first_hour_seconds": 60,
}

// figuresVariable names the file that the bench reads.
const figuresVariable = "OMEN_FIGURES"

// hold holds figures against their bounds, and writes them down for the bench.
func hold(t *testing.T, figures map[string]float64) {
	t.Helper()
	for name, figure := range figures {
		t.Logf("%s %.3g", name, figure)
		if bound, known := most[name]; !known || figure > bound {
			t.Errorf("%s is %.3g, not at most %.3g", name, figure, bound)
		}
	}
	if path := os.Getenv(figuresVariable); path != "" {
		text, err := json.Marshal(figures)
		must.OK(t, err)
		must.OK(t, os.WriteFile(path, text, 0o600))
	}
}
