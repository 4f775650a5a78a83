// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// prepare upgrades omen-agent on a machine if needed. If the machine is going to join or renew,
// prepare also reads and checks the identity of its TPM.
func (a *applier) prepare(bao *openbao.Client, h *fleet.Host, d *fleet.HostDiff, r *Result) (err error) {
	runsJoin := d.RunsJoin || len(d.Renewals) > 0
	if d.Upgrade != nil {
		from, err := a.Runner.Upgrade(bao.Context(), h, slices.Contains(a.Options.NamedHosts, h.Name))
		if err != nil && (!runsJoin || !errors.Is(err, remote.ErrNoAgent)) {
			return err
		}
		if from != "" {
			r.Upgraded = &fleet.Upgrade{From: from, To: d.Upgrade.To}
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
	return a.prepareEK(bao, h, a.observed.Hosts[name], r.identity)
}

// checkTPM checks a machine's TPM ID against the fleet file and against the host records in
// OpenBao.
func (a *applier) checkTPM(h *fleet.Host, name string, id attest.TPMID) (err error) {
	_, enrolled := a.observed.Hosts[name]
	switch owner := a.observed.TPMOwners()[id]; {
	case owner == name || id == h.TPM:
	case owner != "":
		err = errhint.Errorf("check ssh and address of both hosts in the fleet file. If the host was renamed, add was = \""+owner+"\" to its table. If the old host is gone, remove it: "+termsafe.Command("omen", "remove", owner),
			"%s has the same TPM as host %s", h.SSH, owner)
	case h.TPM != "":
		err = errhint.Errorf("correct tpm, ssh or address in the fleet file", "%s has the TPM %s, but the fleet file lists a different one", h.SSH, id)
	case enrolled:
		err = errhint.Errorf("if its TPM or motherboard was replaced, run: "+termsafe.Command("omen", "replace-tpm", name, string(id)),
			"%s has the TPM %s, but is enrolled with a different one", h.SSH, id)
	}
	return err
}

// runAgent makes omen-agent on a machine join, renew or send a report, as the diff requires. The
// host's roles and policy must already be in OpenBao.
func (a *applier) runAgent(bao *openbao.Client, h *fleet.Host, d *fleet.HostDiff, r *Result) (err error) {
	switch {
	case d.New && h.TPM == "":
		r.Served, err = a.enrol(bao, h, r.TPM)
	case d.RunsJoin || len(d.Renewals) > 0:
		r.Served, err = a.rejoin(bao, h, d)
	default:
		// Ignore the error, because old agents cannot send reports. The final comparison lists the
		// hosts whose state is unknown.
		_ = a.Runner.Report(bao.Context(), h)
	}
	if err != nil {
		explainEKRefusal(bao, r.identity, err)
		return err
	}
	if d.ActivatesBoot {
		if err := a.activateBoot(bao, h, d, r); err != nil {
			return err
		}
	}
	if d.RunsJoin {
		bao.Apply(d.AfterJoin)
	}
	return bao.Err()
}

// rejoin runs the join command on an enrolled machine. If the join changes nothing, rejoin renews
// the certificates in d.Renewals. If there are none, it requests a report to find out whether the
// services present the installed certificates.
func (a *applier) rejoin(bao *openbao.Client, h *fleet.Host, d *fleet.HostDiff) ([]remote.InstalledCertificate, error) {
	served, alreadyJoined, err := a.Runner.Join(bao.Context(), h, slices.Concat(a.joinCommand, d.NegatedArgs))
	switch {
	case err != nil || !alreadyJoined:
	case len(d.Renewals) > 0:
		return a.renew(bao.Context(), h, d.Renewals...)
	case a.Runner.Report(bao.Context(), h) == nil:
		reported := bao.Child().Host(h.Name).LastReport()
		for i, s := range served {
			if c, _ := reported.Find(s.Certificate); c.State == report.NotServed {
				served[i].UnverifiedReason = cmp.Or(s.UnverifiedReason, "its service is not using it")
			}
		}
	}
	return served, err
}

// renew renews certificates on a joined machine, and returns the certificates that are installed
// afterwards.
func (a *applier) renew(ctx context.Context, h *fleet.Host, certificates ...string) ([]remote.InstalledCertificate, error) {
	if err := a.Runner.Renew(ctx, h, certificates...); err != nil {
		return nil, err
	}
	served, _, err := a.Runner.Join(ctx, h, a.joinCommand)
	return served, err
}

// enrol admits a new machine's TPM and runs the join command. It undoes the admission unless that
// TPM has logged in by the end of the join, because the machine could have reported another
// machine's TPM ID.
func (a *applier) enrol(bao *openbao.Client, h *fleet.Host, id attest.TPMID) ([]remote.InstalledCertificate, error) {
	undo, err := a.admit(bao, h.Name, id)
	if err != nil {
		return nil, err
	}
	served, _, err := a.Runner.Join(bao.Context(), h, a.joinCommand)
	// A join can succeed without a login if the machine had joined before, as a host that has since
	// been removed. Force a login by renewing.
	if err == nil && !hasLoggedIn(bao, h.Name) && bao.Err() == nil {
		served, err = a.renew(bao.Context(), h)
	}
	// The cleanup must also run after Ctrl-C.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(bao.Context()), undoTimeout)
	defer cancel()
	cleanup := bao.WithContext(ctx)
	loggedIn := hasLoggedIn(cleanup, h.Name)
	readErr := cleanup.Err()
	// Never remove a host that may have logged in.
	if loggedIn || readErr != nil {
		return served, cmp.Or(err, readErr)
	}
	_, undoErr := plan.ApplyAll(cleanup, undo...)
	// The operator's token does not have to be allowed to undo an admission. Convert a denial to a
	// plain error, so that the failure of the join determines the exit code.
	if openbao.IsDenied(undoErr) {
		undoErr = errors.New(undoErr.Error())
	}
	if err == nil {
		err = fmt.Errorf("%s has not logged in with the TPM %s", h.SSH, id)
	}
	return nil, errors.Join(err, undoErr)
}

// undoTimeout limits the time spent undoing the admission of a TPM that never logged in.
const undoTimeout = time.Minute

// hasLoggedIn reports whether a host has ever logged in. It falls back to listing hosts if the
// token may not read the host's record.
func hasLoggedIn(bao *openbao.Client, name string) (loggedIn bool) {
	if bao.IfAllowed(func(bao *openbao.Client) { loggedIn = bao.Host(name).HasLoggedIn() }) {
		return loggedIn
	}
	return slices.ContainsFunc(bao.Hosts(), func(h openbao.Host) bool { return h.Name == name && h.HasLoggedIn() })
}

// admit writes an approval, which becomes a host record when the TPM logs in. If the login role or
// the token does not allow approvals, admit writes the host record directly. It returns the changes
// that undo the admission.
func (a *applier) admit(bao *openbao.Client, host string, id attest.TPMID) (undo []openbao.Change, err error) {
	approve := admin.ApprovalChange(bao, host, id.Code(), a.observed.Role)
	child := bao.Child()
	undoRecord := []openbao.Change{openbao.Delete(bao.HostPath(host)), openbao.Delete(bao.AuthPath + "/tombstone/" + string(id))}
	response := child.Apply(approve)
	if response["approved"] == true {
		// The TPM was pending, so the approval has created the host record immediately.
		return undoRecord, nil
	}
	err = child.Err()
	if err == nil || !openbao.IsDenied(err) && !strings.Contains(err.Error(), "way_in=pending") {
		return []openbao.Change{openbao.Delete(approve.Path)}, err
	}
	// OpenBao rejects this write if the TPM is banned. So undoRecord, which also deletes the TPM's
	// ban, cannot lift a ban that existed before.
	bao.Apply(a.observed.Enrol(host, id))
	return undoRecord, bao.Err()
}
