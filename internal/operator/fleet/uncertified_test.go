// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
)

func fleetWithTPM(t *testing.T, value string) *Fleet {
	t.Helper()
	return parsed(t, fmt.Sprintf("%s[host.web3]\ntpm = %q\nnginx = [\"web3.test\"]\n", head, value))
}

func TestUncertifiedIsGrantedOnlyByItsPrefix(t *testing.T) {
	const (
		role    = "\nauth/tpm/role/omen ek_classes"
		host    = "\nauth/tpm/host/web3 allow_uncertified_ek"
		warning = "WARNING: is admitted without an EK certificate"
		note    = "may log in without an EK certificate, but the file does not say so"
	)
	id, other := tpm("a"), tpm("b")
	for name, tt := range map[string]struct {
		value          string // of tpm
		allowed, class bool   // by the record, by the role
		want           []string
	}{
		"plain ID":                     {value: id},
		"plain ID, role accepts":       {value: id, class: true},
		"plain ID, allowed with bao":   {value: id, allowed: true, class: true, want: []string{note}},
		"plain ID of a new board":      {value: other, allowed: true, class: true},
		"prefix":                       {value: "uncertified:" + id, want: []string{role, host, warning}},
		"prefix, role accepts":         {value: "uncertified:" + id, class: true, want: []string{host, warning}},
		"prefix, role lost the class":  {value: "uncertified:" + id, allowed: true, want: []string{role, warning}},
		"prefix, applied":              {value: "uncertified:" + id, allowed: true, class: true},
		"prefix and ID of a new board": {value: "uncertified:" + other, allowed: true, class: true, want: []string{host, warning}},
	} {
		t.Run(name, func(t *testing.T) {
			there := empty()
			for _, change := range compared(t, fleetWithTPM(t, id), there, Options{NoSSH: true}).Changes() {
				there.make(change)
			}
			there.Hosts["web3"] = openbao.Host{
				TPMIDs: []attest.TPMID{attest.TPMID(id)}, Roles: []string{"omen"}, LastSeen: time.Now(), AllowUncertifiedEK: tt.allowed,
			}
			there.EKClasses = []string{"hardware"}
			if tt.class {
				there.EKClasses = append(there.EKClasses, "uncertified")
			}
			diff := compared(t, fleetWithTPM(t, tt.value), there, Options{NoSSH: true, Prune: true})
			text := strings.Join(said(diff), "\n")
			for _, change := range diff.Changes() {
				for field := range change.Data {
					text += "\n" + change.Path + " " + field
				}
				if classes, ok := change.Data["ek_classes"]; ok && fmt.Sprint(classes) != "[hardware uncertified]" {
					t.Errorf("ek_classes becomes %v", classes)
				}
			}
			for _, part := range Minus([]string{role, host, warning, note}, tt.want...) {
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

func TestUncertifiedNeedsATPMID(t *testing.T) {
	s := schema(t)
	for value, valid := range map[string]bool{
		"uncertified:" + tpm("a"): true, "uncertified:": false, "uncertified": false,
		"uncertified:uncertified:" + tpm("a"): false, "certified:" + tpm("a"): false,
	} {
		text := fmt.Sprintf("%s[host.a]\ntpm = %q\n", head, value)
		_, parseErr := Parse("fleet.toml", []byte(text))
		schemaErr := judged(t, s, text)
		if (parseErr == nil) != valid || (schemaErr == nil) != valid {
			t.Errorf("%s: parser: %v; schema: %v", value, parseErr, schemaErr)
		}
	}
}
