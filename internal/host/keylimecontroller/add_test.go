// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"slices"
	"strings"
	"testing"
)

func TestNewAgentIsAddedOnlyAfterAllChecks(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"new-host":                      "pending ADD",
		"new-host login-with-other-ek":  "not-added other-ek",
		"new-host other-address":        "not-added address",
		"new-host no-mtls":              "not-added no-mtls",
		"new-host machine-down":         "not-added unreachable",
		"new-host quote-fails":          "not-added no-quote",
		"new-host other-ak":             "not-added no-quote",
		"new-host old-agent":            "not-added unreachable",
		"new-host unsafe-clock":         "not-added unsafe-clock",
		"new-host old-verifier":         "not-added old-verifier",
		"new-host push-settings":        "not-added mode",
		"new-host push-verifier":        "not-added mode",
		"new-host then-unregistered":    "not-added",
		"new-host then-registrar-fails": "not-added refused",
		"new-host then-version-fails":   "not-added refused",
		"new-host add-fails":            "not-added refused ADD",

		"new-host unregistered registers-as-db db-no-marker": "not-added uuid-taken",
		"new-host unregistered registers-as-db db-absent":    "pending POST verifier/agents/db",
		"new-host unregistered registers-as-db":              "not-added uuid-taken",

		"new-host policy":                     "pending ADD",
		"new-host missing-policy":             "not-added no-policy",
		"new-host policy policies-unreadable": "not-added refused",
		"new-host policy db-fails-policy":     "not-added rollout",
		"push new-host policy":                "pending ADD",
		"push new-host":                       "not-added no-policy",
	})
}

func TestAgentIsReplacedOnlyIfNoVerdictIsLost(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"poll":                               "attested",
		"new-settings":                       "pending DELETE ADD",
		"new-settings poll new-settings":     "pending DELETE ADD",
		"unbound foreign-marker":             "pending DELETE ADD",
		"new-settings retrying":              "pending DELETE ADD",
		"new-settings retrying never-passed": "pending DELETE ADD",
		"new-settings then-violation":        "attested",
		"new-settings agent-unreadable":      "attested refused",
		"new-settings then-verifier-down":    "attested refused",
		"new-settings openbao-read-only":     "poll-failed",
		"new-settings delete-fails":          "attested refused DELETE",
		"new-settings slow-deletion":         "pending DELETE ADD",
		"new-settings violation":             "failing violation",
		"new-settings violation poll reset":  "pending DELETE ADD",

		"new-settings other-ak registers":       "attested new-ak",
		"new-settings other-ak registers reset": "pending DELETE ADD",

		"given-up":               "pending DELETE ADD",
		"given-up old-verifier":  "pending DELETE ADD",
		"given-up slow-deletion": "pending DELETE REACTIVATE ADD",

		"back-to-pull no-polling-loop": "pending DELETE STOP DELETE ADD",
		"given-up poll given-up":       "given-up DELETE ADD",
		"new-settings poll given-up":   "pending DELETE ADD DELETE ADD",
	})
}

func TestInterruptedReplacementIsCompleted(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"given-up add-fails poll keylime-recovers restart":                                 "pending DELETE ADD ADD",
		"bad-quote reboot add-fails then-read-only poll openbao-writable keylime-recovers": "pending DELETE ADD ADD",
		"new-settings reset other-ak registers delete-fails poll restart":                  "attested refused DELETE DELETE",
		"bad-quote reboot add-fails poll keylime-recovers restart":                         "pending DELETE ADD ADD",
	})
}

func TestResetReplacesUnverifiedAgentOnlyIfMeantForHost(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"by-hand verifier-has-other-ak reset":                          "pending DELETE ADD",
		"by-hand invalid-address reset":                                "unknown unverified",
		"no-marker invalid-address new-settings reset":                 "pending DELETE ADD",
		"invalid-address unbound new-settings reset":                   "pending DELETE ADD",
		"no-marker bound-elsewhere invalid-address new-settings reset": "unknown unverified",
		"push by-hand policy reset":                                    "unknown unverified",
	})
}

func TestReplacementKeepsPayloadKeyAndAlgorithms(t *testing.T) {
	a := runScenario(t, "payload-key new-settings").agent()
	if a.Count != 0 || a.V != "share" || !slices.Equal(a.HashAlgs, []string{"sha384"}) {
		t.Errorf("got %+v", a)
	}
}

func TestAbortedReplacementDoesNotRepeatEarlierReset(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"reset given-up agent-unreadable poll poll keylime-recovers violation":           "failing violation",
		"reset no-marker given-up agent-unreadable poll poll keylime-recovers violation": "failing violation",
	})
}

func TestOnlyPullAgentIsBoundToAddress(t *testing.T) {
	for steps, want := range map[string]bool{"new-host": true, "push new-host policy": false} {
		if binding := runScenario(t, steps).web().Binding; binding == nil || (binding.Address != "") != want {
			t.Errorf("%s: got the binding %+v", steps, binding)
		}
	}
}

func TestAgentWithoutCommonAPIVersionIsRejected(t *testing.T) {
	if detail := runScenario(t, "new-host old-agent").web().Status.Detail; !strings.Contains(detail, "API in common") {
		t.Errorf("got %q", detail)
	}
}

// A registrar that was restored from a backup has the certificate from before the host's last renewal.
func TestAgentMayPresentRenewedCertificate(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"given-up renewed-since":          "pending DELETE ADD",
		"given-up renewed-since other-ca": "given-up unreachable",
		"given-up renewed-since other-ak": "given-up no-quote",
		"given-up other-name":             "given-up unreachable",
	})
}
