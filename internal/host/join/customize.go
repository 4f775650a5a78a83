// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
)

// Customization holds a host's settings and removals from fleet.toml. It comes from the operator's
// command line, and never from OpenBao.
type Customization struct {
	Settings settings.Set // nil leaves the host's settings as they are
	Prune    bool         // remove the settings that an earlier file had
	Remove   []string     // profiles whose certificates to remove
	// Force overwrites hand edits, and removes certificates whose use cannot be determined.
	Force bool
}

// customize returns agent.toml with the new settings, and without the removed certificates.
func (j *Join) customize(h *hostState, text string) (_ string, err error) {
	for _, c := range h.removals {
		if text, err = settings.RemoveCertificate(text, c.ProfileName()); err != nil {
			return "", err
		}
	}
	if j.Settings == nil {
		return text, nil
	}
	text, err = settings.Apply(text, j.Settings, settings.Options{Prune: func(k settings.Key) bool { return j.mayPrune(h, k) }, Force: j.Force})
	if errors.Is(err, settings.ErrConflict) {
		return "", &config.Error{File: j.ConfigPath, Err: err, Hint: "copy the host's value to fleet.toml, or overwrite it with --force"}
	} else if err != nil {
		return "", &config.Error{File: j.ConfigPath, Err: err, Hint: "check the join command's profiles, and give each table in agent.toml its own header"}
	}
	draft, err := config.ParseDraft(h.configPath(), []byte(text))
	if err != nil {
		return "", j.explainUnlisted(h.mapErrorLine(err, text), text)
	}
	if names := draft.OverriddenProfiles(); len(names) > 0 {
		file := config.ProfileFile(h.configPath(), names[0])
		return "", &config.Error{File: file, Err: settings.ErrConflict, Hint: "copy what you need to [profile." + names[0] + "] in fleet.toml, and delete this file"}
	}
	return text, nil
}

// explainUnlisted names the earlier settings that may contradict the new settings.
func (j *Join) explainUnlisted(err error, text string) error {
	if keys := settings.Inspect(text).Unlisted; len(keys) > 0 && !j.Prune {
		return fmt.Errorf("%w (without --prune, the host keeps %s)", err, strings.Join(keys, ", "))
	}
	return err
}

// mayPrune keeps the settings of a certificate that is no longer listed, but stays installed.
func (j *Join) mayPrune(h *hostState, k settings.Key) bool {
	isListed := slices.ContainsFunc(certificatesOf(j.Command.Programs...), func(c program.Certificate) bool { return c.Profile == k.Name })
	isRemoved := slices.ContainsFunc(h.removals, func(c config.Certificate) bool { return c.ProfileName() == k.Name })
	return j.Prune && (k.Table == settings.Secret || isListed || isRemoved || !slices.Contains(h.config.profiles, k.Name))
}

// findRemovals decides which certificates the join may remove. It changes nothing.
func (j *Join) findRemovals(ctx context.Context, h *hostState) error {
	if len(j.Remove) == 0 || h.stage != stageJoined {
		return nil
	}
	a, err := j.loadAgent()
	if err != nil {
		return err
	}
	j.kept = map[string]string{}
	for _, name := range j.Remove {
		certs := slices.DeleteFunc(slices.Clone(a.Config().Certificates), func(c config.Certificate) bool {
			hasProfile := slices.ContainsFunc(certificatesOf(name), func(p program.Certificate) bool { return p.Profile == c.ProfileName() })
			return !hasProfile || !c.NamesFromRole() || c.Role != ""
		})
		if err := j.checkUnused(ctx, a, certs...); err != nil {
			j.kept[name] = err.Error()
		} else {
			h.removals = append(h.removals, certs...)
		}
	}
	return nil
}

func (j *Join) checkUnused(ctx context.Context, a *agent.Agent, certs ...config.Certificate) error {
	for _, c := range certs {
		switch err := a.CheckUnused(ctx, c.Name); {
		case err == nil:
		case !errors.Is(err, agent.ErrMayBeInUse):
			return fmt.Errorf("%w. Stop the service or give it another certificate, and prune again", err)
		case !j.Force:
			return fmt.Errorf("%w. Stop the service and prune again, or add --force", err)
		}
	}
	return nil
}

// uninstallPruned removes the files of the certificates that are removed, or that move to another
// directory. It runs before agent.toml is replaced, so that an interrupted join leaves no forgotten key.
func (j *Join) uninstallPruned(ctx context.Context, h *hostState, current *agent.Agent, next *config.Config) error {
	if current == nil {
		return nil
	}
	var names []string
	for _, c := range current.Config().Certificates {
		moves := slices.ContainsFunc(next.Certificates, func(n config.Certificate) bool { return n.Name == c.Name && n.Files.Folder != c.Files.Folder })
		if !moves || !j.Prune {
			continue
		}
		if err := j.checkUnused(ctx, current, c); err != nil {
			return fmt.Errorf("cannot move the certificate %s: %w", c.Name, err)
		}
		names = append(names, c.Name)
	}
	for _, c := range h.removals {
		names = append(names, c.Name)
	}
	if err := j.retry(ctx, "cannot remove the files yet; trying again", func() error { return current.UninstallCertificates(ctx, names) }); err != nil {
		return err
	}
	h.uninstalled = names
	return nil
}

// isComplete reports whether the host needs nothing but its customization.
func (j *Join) isComplete(h *hostState) bool {
	if !j.matchesCommand(h) {
		return false
	}
	result, err := j.resultIfComplete(h)
	return err == nil && result != nil
}

// applyWithoutRenewal puts settings into effect that concern no certificate, so that a new alarm command
// does not restart every service of the fleet.
func (j *Join) applyWithoutRenewal(ctx context.Context) (*agent.Agent, error) {
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	if a.HasSecrets() {
		if _, err := a.FetchSecrets(ctx); err != nil {
			return a, err
		}
	}
	a.KeepConfig()
	j.resendReport(ctx)
	return a, nil
}
