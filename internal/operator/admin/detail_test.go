// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// One host through what happens to hosts, and what an operator reads of it each time.
func TestDetail(t *testing.T) {
	made, f := open(t)
	made.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"secure_boot": "monitor"})
	web := made.Enrol("web", "nginx", "web.example.test")
	says := func(next string) *Detail {
		t.Helper()
		d, err := Describe(f, "web"), f.Err()
		must.OK(t, err)
		if got := strings.Join(d.Next, "; "); !strings.HasPrefix(got, next) || next == "" && got != "" {
			t.Errorf("next is %q, not %q", got, next)
		}
		return d
	}
	says("on the host: omen-agent renew")
	web.LogIn()
	says("on the host, find out why there is no nginx")
	web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	if d := says(""); len(d.Boots) != 1 || !d.Boots[0].MovedAt.IsZero() || len(d.Boots[0].Findings) > 0 || d.Boot != "monitored" {
		t.Errorf("after the first boot: %+v", d.Boots)
	}
	web.TPM.Reset()
	must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
	web.LogIn()
	d := says("")
	if changes := d.Boots[0].Moved; len(changes) != 1 || changes[0].PCR != 4 {
		t.Errorf("moved: %v", changes)
	}
	older := web.TPM.Clone()
	web.TPM.Reset()
	web.LogIn()
	web.TPM = older
	if _, rule := web.Try(); rule != "clone" {
		t.Fatalf("a copy of the TPM is refused by %q", rule)
	}
	if d := says("if its TPM was cleared"); len(d.Alarms) != 1 || d.Alarms[0].Rule != "clone" {
		t.Errorf("alarms %+v", d.Alarms)
	}
	made.Write(fleettest.Auth+"/host/web/quarantine", nil)
	says("allow it again: omen enable web")
}

func TestNext(t *testing.T) {
	seen := openbao.Host{Name: "web", State: "active", Roles: []string{"omen"}, LastSeen: time.Now()}
	refused := func(rule string) openbao.Host {
		h := seen
		h.LastRefusal = &openbao.Refusal{Rule: rule}
		return h
	}
	without := seen
	without.Roles = nil
	for what, row := range map[string]struct {
		host openbao.Host
		next string
	}{
		"no certificate": {seen, "add its programs to fleet.toml"},
		"no role":        {without, "bao write auth/tpm/host/web roles=ROLE"},
		"boot":           {refused("boot-policy"), "omen baseline promote web"},
		"another board":  {refused("tpm-taken"), "omen release TPM_ID"},
		"a strange TPM":  {refused("ek-certificate"), "bao read auth/tpm/config"},
		"another rule":   {refused("audience"), "omen-agent status"},
	} {
		d := Detail{Host: Host{Host: row.host}}
		if got := strings.Join(d.next("auth/tpm"), "; "); !strings.Contains(got, row.next) {
			t.Errorf("%s: %q", what, got)
		}
	}
}
