// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestMigrationStopsUnlessPoliciesCanBeKept(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"by-hand malformed-pcrs": "attested own-policies",
		"by-hand with-cert":      "attested own-policies",

		"kept-malformed new-settings":           "attested refused",
		"kept-malformed new-settings no-marker": "attested refused",

		"by-hand uses-boot-policy boot-file":       "pending COPY-BOOT DELETE ADD",
		"by-hand uses-boot-policy":                 "attested own-policies",
		"by-hand uses-boot-policy boot-unreadable": "attested own-policies",

		"by-hand uses-ima runtime-file":                   "pending COPY-RUNTIME DELETE ADD",
		"by-hand uses-ima runtime-file copy-exists":       "pending COPY-RUNTIME DELETE ADD",
		"by-hand uses-ima":                                "attested no-policy",
		"by-hand uses-ima empty-runtime-file":             "attested own-policies",
		"by-hand uses-ima policy runtime-unreadable":      "attested own-policies",
		"by-hand uses-ima policy runtime-file copy-fails": "attested own-policies COPY-RUNTIME",
	})
}

func TestManualPolicyIsReplacedOnlyOnRequest(t *testing.T) {
	const withIMA, withoutIMA = `{"10":[],"mask":"0x400"}`, `{"mask":"0x0"}`
	for steps, want := range map[string]keylimestate.Policies{
		"by-hand uses-boot-policy boot-file":                  {Boot: bootPolicyCopy, TPM: withoutIMA},
		"by-hand uses-ima policy":                             {Runtime: "base", TPM: withIMA},
		"by-hand uses-ima runtime-file policy":                {Runtime: runtimePolicyCopy, TPM: withIMA},
		"by-hand uses-ima runtime-file replace-policy":        {Runtime: runtimePolicyCopy, TPM: withIMA},
		"by-hand uses-ima runtime-file policy replace-policy": {Runtime: "base", TPM: withIMA},
		"new-settings uses-ima":                               {TPM: withoutIMA},
		"new-settings kept-policy policy":                     {Runtime: "kept", TPM: withIMA},
		"new-settings kept-policy no-marker":                  {Runtime: "kept", TPM: withIMA},
		"new-settings kept-policy policy replace-policy":      {Runtime: "base", TPM: withIMA},

		"by-hand uses-ima runtime-file add-fails poll keylime-recovers restart": {Runtime: runtimePolicyCopy, TPM: withIMA},
	} {
		t.Run(steps, func(t *testing.T) {
			a := runScenario(t, steps).agent()
			got := keylimestate.Policies{Runtime: a.RuntimePolicy, Boot: a.BootPolicy, TPM: a.TPMPolicy}
			if got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		})
	}
}

// The site has run "keylime_tenant -c update --runtime-policy-name v2" after Omen kept an earlier policy.
func TestKeptPolicyReplacesNamedPolicyOnlyOnRequest(t *testing.T) {
	for steps, want := range map[string]string{
		"kept-policy given-up":        "v2",
		"kept-policy policy given-up": "v2",
		"kept-policy new-settings":    "kept",
		"policy given-up":             "base",
	} {
		t.Run(steps, func(t *testing.T) {
			f := runScenario(t, "poll")
			f.RuntimePolicies["kept"] = runtimePolicy
			f.RuntimePolicies["v2"] = runtimePolicy
			f.agent().RuntimePolicy = "v2"
			for step := range strings.FieldsSeq("no-marker uses-ima " + steps) {
				fleetSteps[step](f)
			}
			f.poll()
			if got := f.agent().RuntimePolicy; got != want {
				t.Errorf("the verifier enforces %q, want %q; the outcome is %q", got, want, f.outcome())
			}
		})
	}
}

func TestKeptPolicyIsForgottenOnlyAfterOperatorTakesOver(t *testing.T) {
	for steps, want := range map[string]string{"kept-policy no-attest": "kept", "kept-policy no-attest no-marker": ""} {
		if got := runScenario(t, steps).web().Binding.ManualPolicies.Runtime; got != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}

func TestAnyPolicySufficesInPushMode(t *testing.T) {
	for _, manual := range []keylimestate.Policies{{Runtime: "kept"}, {Boot: "kept"}, {TPM: `{"15":["00"],"mask":"0x8000"}`}} {
		if err := new(addRequest).setPolicies(manual, "", true); err != nil {
			t.Errorf("%+v: %v", manual, err)
		}
	}
}

func TestCurrentPCRValuesOverrideKeptValues(t *testing.T) {
	current := keylimestate.Policies{TPM: `{"15":["11"],"mask":"0x8000"}`}
	got, err := restoreDroppedPolicies(current, keylimestate.Policies{TPM: `{"15":["00"],"mask":"0x8000"}`})
	if got != current || err != nil {
		t.Errorf("got %+v, %v", got, err)
	}
}

// After a rollback, the operator has updated the agent with the kept policy's name, or has forgotten it.
func TestSecondMigrationRestoresKeptRuntimePolicy(t *testing.T) {
	for _, update := range []string{"no-marker uses-ima", "no-marker"} {
		f := runScenario(t, "copy-exists "+update)
		f.web().Binding.ManualPolicies.Runtime = runtimePolicyCopy
		f.web().Settings.Revision++
		f.poll()
		if got := f.agent().RuntimePolicy; got != runtimePolicyCopy {
			t.Errorf("%s: got the policy %q, and the outcome %q", update, got, f.outcome())
		}
	}
}

func TestRuntimePolicyRequiresIMAPCR(t *testing.T) {
	for _, tc := range []struct{ manual, runtime, want string }{
		{"", "base", `{"10":[],"mask":"0x400"}`},
		{`{"15":["00"],"mask":"0x8000"}`, "base", `{"10":[],"15":["00"],"mask":"0x8400"}`},
		{`{"10":["00"],"mask":"0x400"}`, "base", `{"10":["00"],"mask":"0x400"}`},
		{`{"10":[],"mask":"0x400"}`, "", `{"mask":"0x0"}`},
	} {
		request := new(addRequest)
		if err := request.setPolicies(keylimestate.Policies{TPM: tc.manual}, tc.runtime, false); err != nil || request.TPMPolicy != tc.want {
			t.Errorf("%+v: got %s, %v", tc, request.TPMPolicy, err)
		}
	}
}

func TestIMAPCRIsReportedAsVerifierHasIt(t *testing.T) {
	for steps, want := range map[string]keylimestate.IMAPCR{
		"":           "",
		"old-policy": keylimestate.IMAPCROptional,
		"old-policy policy new-settings poll passes":    keylimestate.IMAPCRRequired,
		"old-policy policy new-settings violation poll": keylimestate.IMAPCROptional,
	} {
		if got := runScenario(t, steps).web().Status.IMAPCR; got != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}
