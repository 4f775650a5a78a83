// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// updateOpenBao does all that needs the operator's login, unless an earlier run has.
func (r *Restore) updateOpenBao(ctx context.Context, bao *openbao.Client) error {
	if r.progress.HasFleets {
		return nil
	}
	fleets := bao.Fleets()
	if err := bao.Err(); err != nil {
		return err
	}
	if r.progress.Manifest.OpenBao != nil {
		if err := r.adaptRestoredFleets(fleets); err != nil {
			return err
		}
	}
	if err := r.replaceTokens(bao.WithNamespace("")); err != nil {
		return err
	}
	if !r.IsInPlace {
		if err := r.moveOwnHost(ctx, fleets, bao.Namespace); err != nil {
			return err
		}
	}
	r.progress.HasFleets = true
	return r.progress.save(r.Machine)
}

func (r *Restore) adaptRestoredFleets(fleets []*openbao.Client) error {
	pending, err := os.ReadFile(r.Path(restoregap.PendingFile))
	if safefs.IgnoreNotExist(err) != nil {
		return err
	}
	for _, fleet := range fleets {
		r.progress.Namespaces = lists.Union(r.progress.Namespaces, fleet.Namespace)
		plan := setup.UsePlugin(fleet)
		if len(plan.Steps) > 0 {
			r.Operator.Say("The snapshot has another plugin version. Switching to the installed plugin.")
		}
		if err := plan.Execute(); err != nil {
			return fmt.Errorf("load the plugin: %w", err)
		}
		// The snapshot's last poll would count as current for some minutes.
		fleet.Apply(openbao.Delete(fleet.AuthPath + "/keylime"))
		for _, gap := range restoregap.Parse(string(pending)) {
			if !fleet.RecordRestore(gap) {
				r.note("WARNING: the plugin is older than omen, so hosts delete each secret that was created after the backup.")
			}
		}
		if err := fleet.Err(); err != nil {
			return err
		}
	}
	return r.placeStoredFleetFiles(fleets)
}

// moveOwnHost gives the host that the lost machine was this machine's TPM. If several fleets have a host of that
// name, only the one in the operator's namespace counts.
func (r *Restore) moveOwnHost(ctx context.Context, fleets []*openbao.Client, namespace string) error {
	names := map[*openbao.Client]string{}
	for _, fleet := range fleets {
		if name := r.findOwnHost(fleet); name != "" {
			names[fleet] = name
		}
		if err := fleet.Err(); err != nil {
			return err
		}
	}
	for fleet, name := range names {
		if len(names) == 1 || fleet.Namespace == strings.Trim(namespace, "/") {
			return r.replaceTPM(ctx, fleet, name)
		}
	}
	if host := r.progress.Manifest.Host; host != "" {
		r.note(`The machine was the host %s, which no fleet or more than one fleet lists. Give it the new TPM with "omen replace-tpm".`, host)
	}
	return nil
}

// findOwnHost returns the name of the host that the lost machine was, or "". A plain snapshot does not tell, so
// the host with the machine's name counts.
func (r *Restore) findOwnHost(fleet *openbao.Client) string {
	isOwn := func(name string) bool { return name == r.progress.Manifest.Host }
	if r.Backup.ArchivePath == "" {
		isOwn = func(name string) bool { return isSameName(name, r.Name) }
	}
	names := fleet.ListKeys(fleet.AuthPath + "/host")
	if i := slices.IndexFunc(names, isOwn); i >= 0 {
		return names[i]
	}
	return ""
}

func (r *Restore) replaceTPM(ctx context.Context, fleet *openbao.Client, name string) error {
	r.Operator.Say("Reading this machine's TPM. If it stores no EK certificate, this can take two minutes.")
	output, err := backup.RunProgram(ctx, "omen-agent", "identity", "--output", "json")
	if errors.Is(err, exec.ErrNotFound) {
		r.note(`The host %s still has its old TPM, because omen-agent is not installed. Give it the new TPM with "omen replace-tpm".`, name)
		return nil
	}
	if err != nil {
		return err
	}
	var identity struct {
		TPM attest.TPMID `json:"tpm_id"`
	}
	if err := json.Unmarshal([]byte(output), &identity); err != nil {
		return fmt.Errorf("read the output of omen-agent identity: %w", err)
	}
	plan, _ := admin.ReplaceLostTPM(fleet, name, string(identity.TPM))
	if err := plan.Execute(); err != nil {
		return err
	}
	r.note("The host %s has this machine's TPM, %s. If the fleet file lists its tpm, correct that line.", name, identity.TPM)
	for _, note := range plan.Notes {
		r.note("For %s, %s", name, note)
	}
	return nil
}
