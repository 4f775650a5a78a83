// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// findInManual returns the first group of pattern in the pages that recommend settings for OpenBao.
func findInManual(t *testing.T, pattern string) string {
	t.Helper()
	var manual []byte
	for _, page := range []string{"production.md", "plugin/plugin-installation.md", "reference/metrics.md"} {
		manual = append(manual, must.Get(os.ReadFile("../../../docs/"+page))(t)...)
	}
	match := regexp.MustCompile(pattern).FindSubmatch(manual)
	if match == nil {
		t.Fatalf("the manual has no match for %s", pattern)
	}
	return string(match[1])
}

func TestServerHasSettingsOfManual(t *testing.T) {
	config := strings.Join(strings.Fields(serverConfigTemplate), " ")
	for key, pattern := range map[string]string{
		"elide_list_responses":     ` += (.*)`,
		"prefix_filter":            ` += (.*)`,
		"http_read_header_timeout": `.*\| .("\w+")`,
	} {
		if want := key + " = " + findInManual(t, key+pattern); !strings.Contains(config, want) {
			t.Errorf("the server's configuration lacks %s", want)
		}
	}
}

func TestManualLimitsRunningCost(t *testing.T) {
	testenv.Require(t, testenv.Root(), OpenBao(), testenv.Program("logrotate"))
	cluster := must.Get(Start(t.Context(), Config{Nodes: 1, RaftMultiplier: 1}))(t)
	t.Cleanup(func() { must.OK(t, cluster.Close()) })
	t.Run("telemetry filter", func(t *testing.T) { testTelemetryFilter(t, cluster.Nodes[0]) })
	t.Run("logrotate", func(t *testing.T) { testLogrotate(t, cluster.Nodes[0]) })
}

func testTelemetryFilter(t *testing.T, n *Node) {
	for mount, wantMetrics := range map[string]bool{"pki_int": false, "pki_keylime_clients": false, "unfiltered": true} {
		must.Get(n.Write(t.Context(), "sys/mounts/"+mount, map[string]any{"type": "pki"}))(t)
		must.Get(n.Write(t.Context(), mount+"/roles/web", map[string]any{"allow_any_name": true}))(t)
		// OpenBao also measures failed requests, so the mount needs no CA.
		if _, err := n.Write(t.Context(), mount+"/sign/web", nil); err == nil {
			t.Fatal("a mount without a CA has signed a certificate")
		}
		metrics := must.Get(n.Get(t.Context(), "/v1/sys/metrics?format=prometheus"))(t)
		if got := strings.Contains(string(metrics), "vault_"+mount+"_sign"); got != wantMetrics {
			t.Errorf("%s has signing metrics: got %t, want %t", mount, got, wantMetrics)
		}
	}
}

// fakeSystemctl accepts only the commands that query OpenBao's unit and send it SIGHUP. The unit is
// active if MAIN_PID is set.
const fakeSystemctl = `#!/bin/sh
case $* in
"is-active --quiet openbao.service") [ -n "$MAIN_PID" ] ;;
"kill --kill-who=main --signal=HUP openbao.service") [ -n "$MAIN_PID" ] && kill -HUP "$MAIN_PID" ;;
*) exit 1 ;;
esac
`

func testLogrotate(t *testing.T, n *Node) {
	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH")+":/usr/sbin")
	must.OK(t, os.WriteFile(filepath.Join(dir, "systemctl"), []byte(fakeSystemctl), 0o700))
	t.Setenv("MAIN_PID", strconv.Itoa(n.cmd.Process.Pid))
	logPath := findInManual(t, `file_path += "(.*)"`)
	rules := findInManual(t, `(?s)\n`+regexp.QuoteMeta(logPath)+`( \{.*?\n\}\n)`)
	rules = strings.Replace(rules, "su openbao openbao", "su root root", 1)
	configFile := filepath.Join(dir, "openbao")
	must.OK(t, os.WriteFile(configFile, []byte(n.AuditFile()+rules), 0o600))
	admin := must.Get(n.AdminClient())(t)
	ctx, cancel := context.WithTimeout(t.Context(), wait.StartTimeout)
	defer cancel()

	rotate := func() {
		t.Helper()
		if output, err := exec.Command("logrotate", "--force", "--state", filepath.Join(dir, "state"), configFile).CombinedOutput(); err != nil {
			t.Fatalf("logrotate: %v\n%s", err, output)
		}
	}
	for range 2 {
		rotate()
		must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
			must.Get(admin.Logical().ListWithContext(ctx, "auth/userpass/users"))(t)
			log, err := os.ReadFile(n.AuditFile())
			if err == nil && !strings.Contains(string(log), `"keys":1`) {
				return errors.New("the new audit log has no elided list")
			}
			return err
		}))
	}
	for _, suffix := range []string{".1", ".2.gz"} {
		if info := must.Get(os.Stat(n.AuditFile() + suffix))(t); info.Size() == 0 {
			t.Errorf("%s is empty", info.Name())
		}
	}

	// The rotation must also succeed while OpenBao is stopped.
	t.Setenv("MAIN_PID", "")
	rotate()
}
