// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// findInManual returns the first group of pattern in the pages that recommend settings for OpenBao.
func findInManual(t *testing.T, pattern string) string {
	t.Helper()
	var manual []byte
	for _, page := range []string{"reference/openbao.md", "plugin/plugin-installation.md", "reference/metrics.md"} {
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

func TestManualsTelemetryFilterDropsSigningMetrics(t *testing.T) {
	testenv.Require(t, OpenBao())
	cluster := must.Get(Start(t.Context(), Config{Nodes: 1, RaftMultiplier: 1}))(t)
	t.Cleanup(func() { must.OK(t, cluster.Close()) })
	n := cluster.Nodes[0]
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
