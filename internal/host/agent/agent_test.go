// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

func newLoginRejection(op string, rule attest.Rule) error {
	return step.Wrap(StepLogin, "", &bao.Error{Op: op, Kind: bao.KindRefused, Status: rule.Status(), Rule: rule})
}

// Some errors justify a retry only if the request was built from the cached TPM record, so each
// case runs with and without that record.
func TestShouldRetryLogin(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	device := tpmsim.Start(t)
	state := t.TempDir()
	open := func() *host.Prover {
		p, err := host.Open(t.Context(), host.Config{Device: "unix:" + device.Socket(), EventLog: "none", StateDir: state})
		must.OK(t, err)
		must.Get(p.Request(t.Context(), "keylime"))(t)
		return p
	}
	fresh := open() // the first prover queries the TPM, and later provers use its record
	must.OK(t, fresh.Close())
	for _, tc := range []struct {
		name                  string
		err                   error
		fresh, wantWithRecord bool
	}{
		{"challenge spent", newLoginRejection("login", attest.RuleFreshness), true, true},
		{"role changed", newLoginRejection("login", attest.RuleState), true, true},
		{"leader lost", step.Wrap(StepLogin, "", &bao.Error{Op: "login", Kind: bao.KindUnreachable}), true, true},
		{"TPM has other keys", step.Wrap(StepTPM, "", host.ErrStartOver), true, true},
		{"EK certificate refused", newLoginRejection("challenge", attest.RuleEKCertificate), false, true},
		{"host unknown", newLoginRejection("login", attest.RuleHostUnknown), false, true},
		{"boot refused", newLoginRejection("login", attest.RuleBootPolicy), false, false},
		{"denied", step.Wrap(StepLogin, "", &bao.Error{Op: "login", Kind: bao.KindDenied}), false, false},
		{"TPM gone", step.Wrap(StepTPM, "", host.ErrNoAnswer), false, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := (&loginAttempt{prover: fresh}).shouldRetry(tc.err); got != tc.fresh {
				t.Errorf("after asking the TPM: %v", got)
			}
			recorded := open()
			defer recorded.Close()
			if got := (&loginAttempt{prover: recorded}).shouldRetry(tc.err); got != tc.wantWithRecord {
				t.Errorf("from the record: %v", got)
			}
		})
	}
}

func TestIsRejectedOnlyForPermanentErrors(t *testing.T) {
	for err, want := range map[error]bool{
		newLoginRejection("login", attest.RuleHostUnknown):                                   true,
		newLoginRejection("login", attest.RuleFreshness):                                     false,
		step.Wrap(StepSign, "x", &bao.Error{Op: "sign", Kind: bao.KindDenied}):               true,
		step.Wrap(StepChallenge, "", &bao.Error{Op: "challenge", Kind: bao.KindSealed}):      false,
		step.Wrap(StepProbe, "", errors.New("not served")):                                   false,
		step.Wrap(StepChallenge, "", &bao.Error{Op: "challenge", Kind: bao.KindUnknownCA}):   true,
		step.Wrap(StepChallenge, "", &bao.Error{Op: "challenge", Kind: bao.KindUnreachable}): false,
	} {
		if got := IsRejected(err); got != want {
			t.Errorf("%v: %v", err, got)
		}
	}
}
