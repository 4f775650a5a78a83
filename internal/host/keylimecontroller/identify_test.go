// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import "testing"

func TestManuallyAddedAgentMustProveItsTPM(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"by-hand":                         "pending DELETE ADD",
		"by-hand no-attest":               "attested",
		"by-hand verifier-has-other-ak":   "unknown unverified",
		"by-hand other-ak":                "unknown unverified",
		"by-hand machine-down":            "unknown unverified",
		"by-hand verify-rejects":          "unknown unverified",
		"by-hand verify-fails":            "unknown unverified",
		"by-hand then-verify-fails":       "unknown unverified",
		"by-hand then-registrar-fails":    "unknown unverified",
		"no-marker then-unregistered":     "unknown unverified",
		"no-marker unregistered":          "unknown unverified",
		"no-marker nonstandard-ek":        "unknown unverified",
		"no-marker verifier-has-other-ak": "unknown unverified",

		"by-hand no-attest poll machine-down":                    "attested",
		"by-hand no-attest poll machine-down other-ek registers": "unknown unverified",
		"by-hand no-attest poll machine-down foreign-marker":     "unknown unverified",
		"by-hand no-attest poll machine-down db-replaces-agent":  "unknown unverified",

		"push by-hand no-attest pushes-pass":          "attested",
		"push by-hand no-attest":                      "unknown unverified",
		"push by-hand no-attest other-ak pushes-pass": "unknown unverified",
		"push by-hand no-attest latest-unreadable":    "unknown unverified",
	})
}

func TestQuarantineNamesOnlyTheProvenTPM(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"violation db-takes-uuid poll poll": "failing violation QUARANTINE:web",
		"violation poll registrar-down":     "poll-failed failing violation QUARANTINE:web",

		"by-hand violation poll":                            "failing violation QUARANTINE:web",
		"by-hand violation verifier-has-other-ak poll poll": "failing unverified",

		"by-hand openbao-down violation poll machine-down poll":                                     "QUARANTINE:web",
		"by-hand openbao-down violation poll verifier-down poll keylime-recovers machine-down poll": "QUARANTINE:web",
	})
}
