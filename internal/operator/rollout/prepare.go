// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// prepare upgrades omen-agent on a machine if needed. If the machine is going to join or renew,
// prepare also reads and checks the identity of its TPM.
func (a *applier) prepare(bao *openbao.Client, h *fleet.Host, d *planner.HostDiff, r *Result) (err error) {
	runsJoin := d.RunsJoin() || d.Steps.Has(planner.Renew)
	if runsJoin || d.Upgrade != nil {
		if err := a.checkFleet(bao.Context(), h, d, r); err != nil {
			return err
		}
	}
	if d.Upgrade != nil {
		from, err := a.Runner.Upgrade(bao.Context(), h, slices.Contains(a.Options.NamedHosts, h.Name))
		switch {
		case runsJoin && errors.Is(err, remote.ErrNoAgent): // Identify installs the package
		case err != nil:
			return err
		case from != "":
			r.Upgraded = &planner.Upgrade{From: from, To: d.Upgrade.To}
		}
	}
	if !runsJoin {
		return nil
	}
	if r.identity, err = a.Runner.Identify(bao.Context(), h); err != nil {
		return err
	}
	r.TPM = r.identity.TPM
	name := cmp.Or(d.PreviousName, h.Name)
	if err := a.checkTPM(h, name, r.TPM); err != nil {
		return err
	}
	if h.LoginKey == fleet.Unset && a.observed.LoginKeyOf(h) == nil { // the join's login records the key
		a.replaceSharedKey(bao, h, r.identity, r)
	}
	return a.prepareEK(bao, h, a.observed.Hosts[name], r.identity)
}

// checkTPM checks a machine's TPM ID against the fleet file and against the host records in
// OpenBao.
func (a *applier) checkTPM(h *fleet.Host, name string, id attest.TPMID) (err error) {
	_, enrolled := a.observed.Hosts[name]
	switch owner := a.observed.TPMOwners()[id]; {
	case id == h.TPM:
	case a.bannedTPMs[id] != "":
		err = errhint.Errorf(unbanHint(a.bannedTPMs[id], id, a.observed.Hosts[owner]), "%s has the TPM %s, which this apply has just banned as the previous TPM of %s", h.SSH, id, owner)
	case owner == name:
	case owner != "":
		err = errhint.Errorf(planner.SharedTPMHint(a.Fleet, owner), "%s has the same TPM as host %s", h.SSH, owner)
	case h.TPM != "":
		err = errhint.Errorf("correct tpm, ssh or address in the fleet file", "%s has the TPM %s, but the fleet file lists a different one", h.SSH, id)
	case enrolled:
		err = errhint.Errorf("if its TPM or motherboard was replaced, run: "+termsafe.Command("omen", "replace-tpm", name, string(id)),
			"%s has the TPM %s, but is enrolled with a different one", h.SSH, id)
	}
	return err
}

func unbanHint(host string, id attest.TPMID, record openbao.Host) string {
	setting := fmt.Sprintf("tpm = %q", id)
	if record.AllowUncertifiedEK {
		setting = fleet.UncertifiedTPMSetting(id)
	}
	return "if this is the replaced machine, correct ssh or address in the fleet file. If the ban was a mistake, set " + setting + " for " + host + ", and run:\n" +
		termsafe.Command("omen", "unban", string(id)) + "\n" + termsafe.Command("omen", "apply", host)
}
