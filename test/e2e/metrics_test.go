// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	metricsTextfile = "/var/lib/prometheus/node-exporter/omen-agent.prom"
	metricsListen   = "127.0.0.1:9464"
)

// TestDaemonExportsMetrics runs the daemon with both a metrics textfile and a metrics listener.
// After a renewal, both must report that renewal, have identical content, and pass promtool's
// checks. After the service is stopped, a restarted daemon must report that the certificate is not
// served.
func TestDaemonExportsMetrics(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "metrics", testnet.Agent)
	must.OK(t, h.MkdirAll("/var/lib/prometheus/node-exporter", 0o755))
	must.Get(h.MustRun(ctx, "chown", "-R", "nobody", "/var/lib/prometheus"))(t)
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.AgentTOML(h.certificates)+
		fmt.Sprintf("[metrics]\ntextfile = %q\nlisten = %q\n", metricsTextfile, metricsListen)), 0o644))

	d := startDaemon(ctx, t, h.Host)
	text := waitForMetrics(ctx, t, h, `omen_renewals_total{result="success",step="probe"} 1`, `omen_certificate_served{certificate="agent"} 1`)
	leaf := must.Get(h.InstalledCertificate("agent"))(t)
	for _, want := range []string{
		fmt.Sprintf(`omen_certificate_not_after_timestamp_seconds{certificate="agent"} %v`, float64(leaf.NotAfter.Unix())),
		`omen_certificate_key_given_out{certificate="agent"} 1`, `omen_renewals_total{result="refused",step="login"} 0`,
		`omen_tpm_commands_total{command="Quote"} 1`, `omen_tpm_locked_out 0`, `omen_set_unproven 0`, `omen_alarm_level{kind="expiry"} 0`,
		`omen_renewal_duration_seconds{step="reload"} `, "omen_clock_offset_seconds ", "omen_next_renewal_timestamp_seconds 1.",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	lintMetrics(ctx, t, text)
	// The daemon may update its metrics between the scrape and the read, so retry both.
	wait.ForSuccess(t, time.Minute, func(context.Context) error {
		scrapeResult := must.Get(h.MustRun(ctx, "curl", "--silent", "--show-error", "--fail", "http://"+metricsListen+"/metrics"))(t).Stdout
		textfileContent := string(must.Get(h.ReadFile(metricsTextfile))(t))
		if scrapeResult != textfileContent {
			return fmt.Errorf("the listener serves\n%s\nbut the file contains\n%s", scrapeResult, textfileContent)
		}
		return nil
	})
	if r := must.Get(h.Run(ctx, "curl", "--silent", "--fail", "http://"+h.address[:strings.Index(h.address, ":")]+":9464/metrics"))(t); r.Code == 0 {
		t.Error("the listener is reachable on the host's external address")
	}
	if info := must.Get(h.Stat(metricsTextfile))(t); info.Mode().Perm() != 0o644 {
		t.Errorf("the file has mode %s", info.Mode())
	}
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}

	h.stopService(ctx, t)
	d = startDaemon(ctx, t, h.Host)
	waitForMetrics(ctx, t, h, `omen_certificate_served{certificate="agent"} 0`)
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
}

// waitForMetrics waits until the metrics textfile contains all of wants, and returns its content.
func waitForMetrics(ctx context.Context, t *testing.T, h *testHost, wants ...string) (text string) {
	t.Helper()
	must.OK(t, wait.Poll(ctx, func(context.Context) error {
		data, err := h.ReadFile(metricsTextfile)
		if err != nil {
			return err
		}
		text = string(data)
		for _, want := range wants {
			if !strings.Contains(text, want) {
				return fmt.Errorf("no %q in %s:\n%s", want, metricsTextfile, text)
			}
		}
		return nil
	}))
	return text
}

// lintMetrics fails the test if "promtool check metrics" reports anything about text.
func lintMetrics(ctx context.Context, t *testing.T, text string) {
	t.Helper()
	promtool := must.Get(must.Get(testnet.FindTools())(t).Promtool())(t)
	cmd := exec.CommandContext(ctx, promtool, "check", "metrics")
	cmd.Stdin = strings.NewReader(text)
	if output, err := cmd.CombinedOutput(); err != nil || len(bytes.TrimSpace(output)) > 0 {
		t.Errorf("promtool: %v\n%s", err, output)
	}
}
