// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"os/exec"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/util/lists"
)

// updateFleets brings each fleet in line with the new machine. It finds the fleets in the operator's namespace,
// and in those of the fleet files.
func (r *Restore) updateFleets(ctx context.Context, bao *openbao.Client) error {
	files, err := r.FleetFiles()
	if err != nil {
		return err
	}
	namespaces := []string{bao.Namespace}
	for _, file := range files {
		namespaces = lists.Union(namespaces, file.Namespace)
	}
	hasOwnHost := false
	for _, namespace := range namespaces {
		fleet := bao.Child().WithNamespace(namespace).FindMounts()
		if errors.Is(fleet.Err(), openbao.ErrNoAuthMethod) {
			continue
		}
		r.progress.Namespaces = lists.Union(r.progress.Namespaces, namespace)
		if err := r.adaptRestoredFleet(fleet); err != nil {
			return err
		}
		name := r.findOwnHost(fleet)
		if err := fleet.Err(); err != nil {
			return err
		}
		if name != "" && !hasOwnHost {
			hasOwnHost = true
			if err := r.replaceTPM(ctx, fleet, name); err != nil {
				return err
			}
		}
	}
	if host := r.progress.Manifest.Host; host != "" && !hasOwnHost {
		r.note(`The machine was the host %s, which OpenBao does not list. If its fleet is in a namespace, give it the new TPM with "omen replace-tpm".`, host)
	}
	return r.progress.save(r.Machine)
}

// adaptRestoredFleet makes a fleet from the snapshot use the installed plugin, and forget its last poll.
func (r *Restore) adaptRestoredFleet(fleet *openbao.Client) error {
	if r.progress.Manifest.OpenBao == nil {
		return nil
	}
	plan := setup.UsePlugin(fleet)
	if len(plan.Steps) > 0 {
		r.Operator.Say("The snapshot has another plugin version. Switching to the installed plugin.")
	}
	if err := plan.Execute(); err != nil {
		return fmt.Errorf("load the plugin: %w", err)
	}
	// The snapshot's last poll would count as current for some minutes.
	fleet.Apply(openbao.Delete(fleet.AuthPath + "/keylime"))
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
	plan := admin.ReplaceTPM(fleet, name, string(identity.TPM))
	if err := plan.Execute(); err != nil {
		return err
	}
	r.note("The host %s has this machine's TPM, %s. If the fleet file lists its tpm, correct that line.", name, identity.TPM)
	for _, note := range plan.Notes {
		r.note("For %s, %s", name, note)
	}
	return nil
}
