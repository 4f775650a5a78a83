// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/keylimepins"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sitefile"
)

// RollbackResult describes the result of [Agent.Rollback].
type RollbackResult struct {
	Generation   int                             `json:"generation"` // number of the generation that is in use now
	From         int                             `json:"from"`       // number of the generation that was in use before the rollback
	Restarted    []string                        `json:"restarted"`  // names of the restarted services
	Certificates []install.Certificate           `json:"certificates"`
	Unverified   []install.UnverifiedCertificate `json:"not_proven,omitempty"`
}

// Rollback restores the previous generation of a certificate set, restarts its services, and
// verifies what they present. It does not contact OpenBao. If the previous generation does not
// work, the current generation stays in use.
//
// The certificate argument selects the set. An empty name selects Keylime's set or the only set.
func (a *Agent) Rollback(ctx context.Context, certificate string) (*RollbackResult, error) {
	s, err := a.setOf(certificate)
	if err != nil {
		return nil, err
	}
	progress := a.newRenewal().onInstallStage
	deliveries, err := deliverWhenUnlocked(ctx, []install.Order{{Installer: s.installer, Items: s.items, Back: true}}, progress)
	if err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	d := s.awaitDelivery(ctx, deliveries[0], progress)
	if d.Err != nil {
		return nil, s.deliveryError(d)
	}
	return &RollbackResult{Generation: d.Generation, From: d.From, Restarted: s.serviceNames(d.Services), Certificates: d.Certificates, Unverified: d.Doubts}, nil
}

// Uninstall restores the files that the host had before the first installation. It also uninstalls
// certificate sets that are no longer configured. The result lists the changes made, even if there
// is an error.
func (a *Agent) Uninstall(ctx context.Context) (*install.Uninstalled, error) {
	a.moveDamagedStateAside()
	a.removeUnsavedFailure()
	orphans, orphansErr := a.orphanedSets()
	combined := &install.Uninstalled{}
	summaries, storeErr := a.uninstallSystemRoots(ctx, combined)
	removedRoots := len(summaries) > 0
	err := forEachInstalledSet(append(a.sets(), orphans...), func(s certSet) error {
		result, err := s.installer.Uninstall(ctx, s.items)
		if removedRoots && errors.Is(err, install.ErrNotInstalled) {
			return nil
		}
		if result != nil {
			summaries = append(summaries, s.dir+": "+result.Folder)
			combined.Folder = result.Folder
			combined.Restarted = append(combined.Restarted, result.Restarted...)
			combined.Stopped = append(combined.Stopped, result.Stopped...)
			combined.Warnings = append(combined.Warnings, result.Warnings...)
		}
		if result != nil && !s.isKeylime() && len(s.certs) == 0 {
			combined.Warnings = append(combined.Warnings, "restart the program that reads "+s.dir+" yourself, because it is no longer in agent.toml")
		}
		return err
	})
	// Check for orphaned sets again. The first check may have failed on a corrupt record that the
	// uninstall has since removed.
	if orphansErr != nil {
		orphansErr = a.checkNoOrphans()
	}
	// Secrets, trusted roots and certificates are removed independently of each other.
	secretsErr := a.secrets().RemoveAll()
	if len(a.config.Certificates) == 0 && len(a.config.Secrets) > 0 && errors.Is(err, install.ErrNotInstalled) {
		err = nil
		if secretsErr == nil {
			combined.Folder = "removed"
			summaries = []string{"secrets"}
		}
	}
	otherErrs := errors.Join(orphansErr, secretsErr, storeErr)
	if otherErrs != nil && errors.Is(err, install.ErrNotInstalled) {
		err = nil // callers interpret ErrNotInstalled as "nothing is left"
	}
	err = errors.Join(err, otherErrs)
	if err == nil || errors.Is(err, install.ErrNotInstalled) {
		if err := keylimepins.Remove(ctx, a.root()); err != nil {
			combined.Warnings = append(combined.Warnings, "cannot remove the pinned settings of the Keylime agent: "+err.Error())
		}
	}
	if err := programfiles.RemoveHooks(a.root()); err != nil {
		combined.Warnings = append(combined.Warnings, "cannot remove the hooks of apt and dpkg: "+err.Error())
	}
	metricsFiles := a.Outputs().WrittenFiles
	setMapEntry(&metricsFiles, a.config.Metrics.Textfile, "")
	for file := range metricsFiles {
		if err := removeMetricsFile(a.root(), file); err != nil {
			combined.Warnings = append(combined.Warnings, "cannot remove the metrics file: "+err.Error())
		}
	}
	if err := os.RemoveAll(filepath.Join(a.root(), config.LastValidDir)); err != nil {
		combined.Warnings = append(combined.Warnings, "cannot remove the copy of agent.toml: "+err.Error())
	}
	combined.Warnings = append(combined.Warnings, a.describeCopies()...)
	if len(summaries) == 0 {
		return nil, step.Wrap(StepInstall, "", err)
	}
	if len(summaries) > 1 {
		combined.Folder = strings.Join(summaries, ", ")
	}
	return combined, step.Wrap(StepInstall, "", err)
}

// describeCopies lists the copies of the site's files, which outlast the uninstallation.
func (a *Agent) describeCopies() (lines []string) {
	copies, err := sitefile.List(a.root(), install.DefaultStateDir)
	if err != nil {
		return []string{"cannot list the copies of replaced files: " + err.Error()}
	}
	for _, file := range copies {
		lines = append(lines, "kept "+file+", a copy of a file that omen-agent has replaced")
	}
	return lines
}

// checkNoOrphans returns an error unless it can confirm that every installed certificate set is
// still configured.
func (a *Agent) checkNoOrphans() error {
	orphans, err := a.orphanedSets()
	if err == nil && len(orphans) > 0 {
		return errhint.Errorf("run the command again", "certificate set %s is still installed", orphans[0].name)
	}
	return err
}

// uninstallSystemRoots removes the managed roots from the system trust store, and returns a line of
// output for each root.
func (a *Agent) uninstallSystemRoots(ctx context.Context, result *install.Uninstalled) (lines []string, err error) {
	files, err := a.systemTrust().Clear(ctx)
	for _, file := range files {
		result.Folder = file + ": removed"
		lines = append(lines, result.Folder)
	}
	if len(files) > 0 {
		result.Warnings = append(result.Warnings, storeChangedWarning)
	}
	return lines, err
}

// ForgetResult describes what [Agent.Forget] has removed.
type ForgetResult struct {
	AKEvicted bool   `json:"ak_evicted"` // whether the AK was evicted from the TPM
	State     string `json:"state"`      // path of the removed state directory
}

// Forget evicts the AK from the TPM, and removes the state directory. It fails while a certificate
// set is installed, because the set's sealed keys would be lost. OpenBao keeps its record of this
// host.
func (a *Agent) Forget(ctx context.Context) (*ForgetResult, error) {
	if err := a.systemTrust().CheckEmpty(); err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	orphans, err := a.orphanedSets()
	if err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	if err := forEach(append(a.sets(), orphans...), a.checkUninstalled); err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	if err := a.secrets().RemoveAll(); err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	result := &ForgetResult{State: a.tpm.StateDir}
	return result, step.Wrap(StepTPM, "", a.tpm.withProver(ctx, func(prover *host.Prover) (err error) {
		if result.AKEvicted, err = prover.Forget(ctx); err != nil {
			return err
		}
		if err := os.RemoveAll(result.State); err != nil {
			return fmt.Errorf("remove state: %w", err)
		}
		return nil
	}))
}

func (a *Agent) checkUninstalled(s certSet) error {
	const hint = `"omen-agent forget" is the last step of leaving Omen. See "Uninstall omen-agent from a host" in the manual (uninstall.md)`
	state := s.readState()
	switch {
	case state.Err == nil:
		return errhint.Errorf(hint, "generation %d of %s is still installed", state.Generation, s.name)
	case state.readError() == nil && a.hasGenerations(s):
		return errhint.Errorf(hint, "%s may still be installed, because its generations are still stored", s.name)
	}
	return state.readError()
}
