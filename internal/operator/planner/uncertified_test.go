// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

func fleetWithTPM(t *testing.T, value string) *fleet.Fleet {
	t.Helper()
	return mustParse(t, fmt.Sprintf("%s[host.web3]\ntpm = %q\nnginx = [\"web3.test\"]\n", serverLine, value))
}

func TestUncertifiedTPMRequiresOptIn(t *testing.T) {
	const (
		roleChange = "\nauth/tpm/role/omen ek_classes"
		hostChange = "\nauth/tpm/host/web3 allow_uncertified_ek"
		warning    = "WARNING: admit this TPM without an EK certificate"
		note       = "may log in without an EK certificate, but the fleet file does not say so"
	)
	id, otherID := testTPMID("a"), testTPMID("b")
	for name, tt := range map[string]struct {
		value                   string // value of the tpm key
		hostAllows, roleAccepts bool   // state of the host record and the auth role
		want                    []string
	}{
		"plain ID":                    {value: id},
		"plain ID, role accepts":      {value: id, roleAccepts: true},
		"plain ID, allowed with bao":  {value: id, hostAllows: true, roleAccepts: true, want: []string{note}},
		"plain ID of a new TPM":       {value: otherID, hostAllows: true, roleAccepts: true},
		"prefix":                      {value: "uncertified:" + id, want: []string{roleChange, hostChange, warning}},
		"prefix, role accepts":        {value: "uncertified:" + id, roleAccepts: true, want: []string{hostChange, warning}},
		"prefix, role lost the class": {value: "uncertified:" + id, hostAllows: true, want: []string{roleChange, warning}},
		"prefix, applied":             {value: "uncertified:" + id, hostAllows: true, roleAccepts: true},
		"prefix and ID of a new TPM":  {value: "uncertified:" + otherID, hostAllows: true, roleAccepts: true, want: []string{hostChange, warning}},
	} {
		t.Run(name, func(t *testing.T) {
			observed := newEmptyObserved()
			for _, change := range mustCompare(t, fleetWithTPM(t, id), observed, Options{NoSSH: true}).Changes() {
				observed.applyChange(change)
			}
			observed.Hosts["web3"] = openbao.Host{
				TPMIDs: []attest.TPMID{attest.TPMID(id)}, Roles: []string{"omen"}, LastSeen: time.Now(), AllowUncertifiedEK: tt.hostAllows,
			}
			observed.EKClasses = []string{"hardware"}
			if tt.roleAccepts {
				observed.EKClasses = append(observed.EKClasses, "uncertified")
			}
			diff := mustCompare(t, fleetWithTPM(t, tt.value), observed, Options{NoSSH: true, Prune: true})
			text := strings.Join(planLines(diff), "\n")
			for _, change := range diff.Changes() {
				for field := range change.Data {
					text += "\n" + change.Path + " " + field
				}
				if classes, ok := change.Data["ek_classes"]; ok && fmt.Sprint(classes) != "[hardware uncertified]" {
					t.Errorf("ek_classes becomes %v", classes)
				}
			}
			for _, part := range lists.Subtract([]string{roleChange, hostChange, warning, note}, tt.want...) {
				if strings.Contains(text, part) {
					t.Errorf("unexpected %q in\n%s", part, text)
				}
			}
			for _, part := range tt.want {
				if !strings.Contains(text, part) {
					t.Errorf("no %q in\n%s", part, text)
				}
			}
			if tt.value == id && !diff.Empty() {
				t.Errorf("an unchanged file has a difference:\n%s", text)
			}
		})
	}
}
