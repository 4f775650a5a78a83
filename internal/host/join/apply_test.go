// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/system/service"
)

func TestOnlyRestrictedHostWithKeylimeCertificateFinishesLater(t *testing.T) {
	cert := func(profile, serial string) agent.Certificate {
		return agent.Certificate{Serial: serial, Config: &config.Certificate{Profile: profile}}
	}
	if !hasAllForKeylime([]agent.Certificate{cert("keylime-agent", "01"), cert(config.General, "")}) {
		t.Error("a missing certificate of another service prevents the join")
	}
	if hasAllForKeylime([]agent.Certificate{cert("keylime-agent", "")}) || hasAllForKeylime([]agent.Certificate{cert(config.General, "01")}) {
		t.Error("a host without Keylime's certificate could never be attested")
	}
	if new(Join).mayFinishLater(nil, errors.New("disk full")) {
		t.Error("another error is ignored")
	}
}

func TestHintForMissingKeylimeSaysToInstallIt(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for program, want := range map[string]string{"keylime_agent": "install keylime_agent on this host", "nginx": "install the service."} {
		if hint := new(Join).missingServiceHint(fmt.Errorf("%s: %w: none", program, service.ErrNotFound)); !strings.HasPrefix(hint, want) {
			t.Errorf("%s: %s", program, hint)
		}
	}
}

func TestHintForMissingKeylimeServerLeadsToContainers(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for program, want := range map[string]bool{"keylime_verifier": true, "keylime_registrar": true, "keylime_agent": false, "nginx": false} {
		hint := new(Join).missingServiceHint(fmt.Errorf("%s: %w: none", program, service.ErrNotFound))
		if strings.Contains(hint, "keylime-containers.md") != want {
			t.Errorf("%s: %s", program, hint)
		}
	}
}

func TestResultNamesSitesThatLackCertificate(t *testing.T) {
	c := agent.Certificate{Name: "web", Observed: observed.InUse}
	for name, want := range map[string]int{"web": 1, "mail": 0} {
		if got := unservedNames(c, []agent.Alarm{{Kind: agent.AlarmNotServed, Certificate: name}}); len(got) != want {
			t.Errorf("with an alarm for %s: got %v", name, got)
		}
	}
}
