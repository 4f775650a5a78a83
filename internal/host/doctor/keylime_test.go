// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

var keylimeCheckTests = map[string]func(*testing.T){
	"keylime-settings": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantOK("keylime-settings")
		h.writeFile("etc/keylime/tenant.conf.d/99-site.conf", "[tenant]\nclient_cert = /root/mine.crt\n", 0o644)
		h.wantResult("keylime-settings", Problem, "client_cert")
		h.writeFile("etc/keylime/tenant.conf.d/99-site.conf", "[tenant]\n", 0o644)
		h.writeFile("etc/keylime/tenant.conf.d/site.conf.bak", "[tenant]\n", 0o644)
		h.wantResult("keylime-settings", Warning, "site.conf.bak")
		must.OK(t, os.Remove(h.path("etc/keylime/tenant.conf")))
		h.wantResult("keylime-settings", Problem, "main configuration file is missing")
	},
	"keylime-agent-version": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		program := h.installTestBinary("keylime_agent")
		agentTOML := func(version string) string {
			return fmt.Sprintf("profile = \"keylime-agent\"\ncommon_name = \"agent.keylime.test\"\nkey = \"file\"\nagent_version = %q\n[certificate.service]\nstart = [%q]\npid_file = \"/run/agent.pid\"\nprobe = \"127.0.0.1:1\"", version, program)
		}
		h.certs = map[string]string{"agent": agentTOML("0.2.9")}
		h.wantOK("keylime-agent-version")
		h.setCertificate("agent", agentTOML("0.2.8"))
		h.wantResult("keylime-agent-version", Problem, "0.2.8")
		env := h.newDoctor().newCheckEnv()
		env.setupAlarms(t.Context(), env.state())
		if err := env.certificateSetSurveys(t.Context())[0].Services[0].Version; err != nil {
			t.Errorf("the local checks, which delay the boot, have queried the version: %v", err)
		}
	},
	"keylime-tmpfiles": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		defaultConf, err := os.ReadFile("../../../internal/testutil/debian/keylime/keylime-tmpfiles.conf")
		must.OK(t, err)
		h.writeFile("usr/lib/tmpfiles.d/keylime.conf", string(defaultConf), 0o644)
		h.wantOK("keylime-tmpfiles") // systemd-tmpfiles does not follow a symlink in /etc/keylime
		must.OK(t, os.MkdirAll(h.path("etc/keylime/certs"), 0o755))
		h.wantResult("keylime-tmpfiles", Problem, "/etc/keylime/certs: /usr/lib/tmpfiles.d/keylime.conf sets mode 0400")
		h.writeFile("etc/tmpfiles.d/keylime.conf", "Z /etc/keylime 0400 keylime keylime -\nz /etc/keylime/certs 0500 keylime keylime -\n", 0o644)
		h.wantOK("keylime-tmpfiles")
		h.writeFile("etc/tmpfiles.d/site.conf", "Z /var/lib/omen-agent 0600 root root -\n", 0o644)
		h.wantResult("keylime-tmpfiles", Problem, "/var/lib/omen-agent")
		h.writeFile("etc/tmpfiles.d/site.conf", "Z /var/lib/omen-agent ~0600 root root -\n", 0o644)
		h.wantResult("keylime-tmpfiles", Problem, "/var/lib/omen-agent")
		h.writeFile("etc/tmpfiles.d/site.conf", "Z /var/lib/omen-agent ~0700 root root -\n", 0o644)
		h.wantOK("keylime-tmpfiles")
	},
}

// FuzzTmpfiles checks that parsing terminates on any input, and that every blocking rule has a
// directory and a mode without the execute bit.
func FuzzTmpfiles(f *testing.F) {
	f.Add([]byte("Z /etc/keylime 0400 keylime keylime -\nz /etc/keylime 0500\n"))
	f.Add([]byte("Z\nZ x\n\nz /a ~:07\nZ! /x/../y :0600"))
	f.Fuzz(func(t *testing.T, text []byte) {
		rules := tmpfilesRules{restoredDirs: map[string]bool{}}
		rules.parse("x", text)
		for _, rule := range rules.blockingRules {
			if rule.dir == "" || rule.mode == "" || hasOwnerExecute(rule.mode) {
				t.Errorf("%+v", rule)
			}
		}
	})
}
