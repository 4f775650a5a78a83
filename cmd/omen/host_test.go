// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

func TestLastRefusedBootIsShownButNotPromoted(t *testing.T) {
	var b openbao.BootVerdict
	must.OK(t, json.Unmarshal([]byte(`{"role": "omen", "accepted": true, "last_refused_boot": {"at": "2026-01-02T03:04:05Z",
		"findings": [{"check": "boot-options", "text": "added single"}], "moved": [{"pcr": 0, "text": "PCR 0: moved"}]}}`), &b))
	var out strings.Builder
	printBootVerdict(rowWriter{&out}, new(snapshot.Host), &b, b.LastRefused.At.Add(2*time.Hour))
	baostub.CheckText(t, out.String(), "last refused\t2h ago (2026-01-02 03:04:05 UTC, role omen)\n\tadded single\n\tthe firmware changed", "REFUSED")
	baostub.CheckText(t, strings.Join(describePromotedBoot(b), "\n"), "no change", "single")
}

func TestHostOmitsReportedRestrictionOnlyIfStateIsKnown(t *testing.T) {
	var detail snapshot.HostDetail
	must.OK(t, json.Unmarshal([]byte(`{"alarms": [{"kind": "restriction", "level": "warning"}, {"kind": "expiry", "level": "info"}]}`), &detail.Report))
	show := func(a *keylimestatus.Attestation) string {
		var out strings.Builder
		detail.Keylime = a
		printHostDetail(rowWriter{&out}, hostOutput{HostDetail: &detail}, time.Now())
		return out.String()
	}
	baostub.CheckText(t, show(&keylimestatus.Attestation{State: keylimestate.Failing}), "info: expiry", "restriction")
	baostub.CheckText(t, show(&keylimestatus.Attestation{State: keylimestate.Unknown}), "warning: restriction", "")
	baostub.CheckText(t, show(nil), "warning: restriction", "")
}
