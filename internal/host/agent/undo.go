// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// Returned tells what Rollback did.
type Returned struct {
	Generation   int                   `json:"generation"` // the one in use now
	From         int                   `json:"from"`       // the one before that
	Restarted    []string              `json:"restarted"`  // names of services
	Certificates []install.Certificate `json:"certificates"`
	Doubts       []install.Doubt       `json:"not_proven,omitempty"`
}

// Rollback makes the previous set current again, restarts its services and checks what they
// present. It needs no network. If that set cannot serve, the current one stays or is put back.
// The certificate names the set; "" is Keylime's, or the only one.
func (a *Agent) Rollback(ctx context.Context, certificate string) (*Returned, error) {
	s, err := a.setOf(certificate)
	if err != nil {
		return nil, err
	}
	progress := a.newRenewal().onInstallStage
	deliveries, err := install.Deliver(ctx, []install.Order{{Installer: s.installer, Items: s.items, Back: true}}, progress)
	if err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	d := s.awaitDelivery(ctx, deliveries[0], progress)
	if d.Err != nil {
		return nil, s.deliveryError(d)
	}
	return &Returned{Generation: d.Generation, From: d.From, Restarted: s.serviceNames(d.Services), Certificates: d.Certificates, Doubts: d.Doubts}, nil
}

// Uninstall restores the host as it was before the first installation, also for sets of earlier
// configurations. It returns what it did even with an error.
func (a *Agent) Uninstall(ctx context.Context) (*install.Uninstalled, error) {
	a.moveDamagedStateAside()
	a.removeUnsavedFailure()
	orphans, orphansErr := a.orphanedSets()
	total := &install.Uninstalled{}
	summaries, storeErr := a.uninstallSystemRoots(ctx, total)
	removedRoots := len(summaries) > 0
	err := forEachInstalled(append(a.sets(), orphans...), func(s certSet) error {
		result, err := s.installer.Uninstall(ctx, s.items)
		if removedRoots && errors.Is(err, install.ErrNotInstalled) {
			return nil
		}
		if result != nil {
			summaries = append(summaries, s.dir+": "+result.Folder)
			total.Folder = result.Folder
			total.Restarted, total.Stopped = append(total.Restarted, result.Restarted...), append(total.Stopped, result.Stopped...)
			total.Warnings = append(total.Warnings, result.Warnings...)
		}
		if result != nil && !s.isKeylime() && len(s.certs) == 0 {
			total.Warnings = append(total.Warnings, "restart the program that reads "+s.dir+": agent.toml does not name it any more")
		}
		return err
	})
	if orphansErr != nil { // a corrupt record of a configured set has gone with that set
		orphansErr = a.checkNoOrphans()
	}
	// Secrets, trusted roots and certificates are removed independently of each other.
	secretsErr := a.secrets().RemoveAll()
	if len(a.config.Certificates) == 0 && len(a.config.Secrets) > 0 && errors.Is(err, install.ErrNotInstalled) {
		err = nil
		if secretsErr == nil {
			total.Folder = "removed"
			summaries = []string{"secrets"}
		}
	}
	otherErrs := errors.Join(orphansErr, secretsErr, storeErr)
	if otherErrs != nil && errors.Is(err, install.ErrNotInstalled) {
		err = nil // callers take ErrNotInstalled to mean that nothing is left
	}
	err = errors.Join(err, otherErrs)
	if err := removeMetricsFile(a.root(), a.config.Metrics.Textfile); err != nil {
		total.Warnings = append(total.Warnings, "cannot remove the metrics file: "+err.Error())
	}
	if len(summaries) == 0 {
		return nil, step.Wrap(StepInstall, "", err)
	}
	if len(summaries) > 1 {
		total.Folder = strings.Join(summaries, ", ")
	}
	return total, step.Wrap(StepInstall, "", err)
}

// checkNoOrphans returns an error if a set of an earlier configuration is, or may be, installed.
func (a *Agent) checkNoOrphans() error {
	orphans, err := a.orphanedSets()
	if err == nil && len(orphans) > 0 {
		return errhint.Errorf("run the command again", "set %s is still installed", orphans[0].name)
	}
	return err
}

// uninstallSystemRoots removes our roots from the system's trust store, and returns a line for each.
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

// removeMetricsFile removes the metrics file, which would be shown for ever. It follows no link, since the
// folder may be another user's.
func removeMetricsFile(root, file string) error {
	if file == "" {
		return nil
	}
	dir, err := safefs.OpenPlain(filepath.Join(root, filepath.Dir(file)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Remove(filepath.Base(file))
}

// Forgotten tells what Forget took away.
type Forgotten struct {
	AKEvicted bool   `json:"ak_evicted"` // the TPM held our attestation key
	State     string `json:"state"`      // the folder that is gone
}

// Forget removes the attestation key from the TPM, and the state folder. It refuses while a set is
// installed, whose sealed keys would be lost. OpenBao keeps its record of this host.
func (a *Agent) Forget(ctx context.Context) (*Forgotten, error) {
	if err := a.systemTrust().CheckEmpty(); err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	orphans, err := a.orphanedSets()
	if err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	if err := forEach(append(a.sets(), orphans...), checkUninstalled); err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	if err := a.secrets().RemoveAll(); err != nil {
		return nil, step.Wrap(StepInstall, "", err)
	}
	forgotten := &Forgotten{State: a.tpm.StateDir}
	return forgotten, step.Wrap(StepTPM, "", a.tpm.withProver(ctx, func(prover *host.Prover) (err error) {
		if forgotten.AKEvicted, err = prover.Forget(ctx); err != nil {
			return err
		}
		if err := os.RemoveAll(forgotten.State); err != nil {
			return fmt.Errorf("remove state: %w", err)
		}
		return nil
	}))
}

func checkUninstalled(s certSet) error {
	state := s.readState()
	if state.Err == nil {
		return errhint.Errorf("omen-agent uninstall, then omen-agent forget", "generation %d of set %s is installed", state.Generation, s.name)
	}
	return state.readError()
}
