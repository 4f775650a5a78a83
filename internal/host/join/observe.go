// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
)

// observe gathers the facts for [computeChange]. It changes nothing.
func (j *Join) observe(ctx context.Context, h *hostState) (has facts, err error) {
	has = facts{configPath: h.configPath(), text: h.config.text, use: map[string]error{}}
	has.resolve = func(text string) (*config.Config, error) {
		c, err := config.ParseDraft(h.configPath(), []byte(text))
		return c, h.mapErrorLine(err, text)
	}
	if h.stage == stageNotJoined {
		return has, nil
	}
	if has.record, err = config.ReadApplied(h.configPath()); err != nil {
		return has, err
	}
	a, err := j.loadAgent()
	switch {
	case err == nil:
	case len(j.Remove) > 0 && h.config.text != "":
		return has, err
	default: // the join may repair agent.toml
		return has, nil
	}
	state := a.State()
	has.host = state.Host
	has.outdated = slices.Concat(a.Outdated(state), a.KeylimeToRepair(ctx))
	for _, c := range state.Certificates {
		if c.Serial != "" {
			has.installed = append(has.installed, c.Name)
		}
		if j.Prune || j.removes(c.Config) {
			has.use[c.Name] = a.CheckUnused(ctx, c.Name)
		}
	}
	return has, nil
}

// computeChange returns the change for the join command's arguments, together with the given edits.
func (j *Join) computeChange(ctx context.Context, h *hostState, edits []tableEdit, changedRoots []string) (*change, error) {
	if h.facts == nil {
		has, err := j.observe(ctx, h)
		if err != nil {
			return nil, err
		}
		h.facts = &has
	}
	edits = append(replacedAgentEdits(j.Command), edits...)
	for _, c := range certificatesOf(j.Command.Programs...) {
		edits = append(edits, certificateEdit(c))
	}
	edits = append(edits, extraEdits(j.Command.Extras)...)
	return computeChange(request{Customization: j.Customization, programs: j.Command.Programs, edits: edits, changedRoots: changedRoots}, *h.facts)
}

// changedRoots returns the names of the CA files to which a plan gives other roots.
func (h *hostState) changedRoots(p *plan) (names []string, err error) {
	files, err := h.caFilesFor(p)
	if err != nil {
		return nil, err
	}
	delete(files, serverCAName)
	for name, text := range files {
		currentText, _ := safefs.ReadFile(filepath.Join(h.dir.joinDirPath(), name), maxFileSize) // a missing file has no roots
		current, _ := pemutil.ParseCertificates(currentText)
		next, _ := pemutil.ParseCertificates([]byte(text))
		if len(x509util.Subtract(current, next))+len(x509util.Subtract(next, current)) > 0 {
			names = append(names, name)
		}
	}
	return names, nil
}
