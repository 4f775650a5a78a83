// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/rogpeppe/go-internal/diff"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/issuer"
)

// A plan describes what the join does once OpenBao has admitted this host.
type plan struct {
	change
	document    *joindoc.Document
	tpm         config.TPM
	rawDocument []byte // exact bytes of the join document
	isUpdate    bool   // whether this updates a host that has already joined

	// resetsRoots is true if the root CAs from the join document must replace the host's current
	// root CAs, even though the document has not changed.
	resetsRoots bool
}

// ManualConfigError means that agent.toml has fleet settings that were written by hand, so the join
// did not modify it. Diff shows the changes that the operator would have to make.
type ManualConfigError struct {
	Path string
	Diff string // unified diff
	// HasJoined is true if the settings came from a join, and were edited afterwards.
	HasJoined bool
}

// Error implements the error interface. The message does not include the diff.
func (e *ManualConfigError) Error() string {
	return e.Path + " already connects this host to OpenBao and was not changed"
}

// Hint tells the operator how to go on. A host that has joined does not have to give up its certificates.
func (e *ManualConfigError) Hint() string {
	if e.HasJoined {
		return "undo the hand edits to OpenBao's addresses, role, mounts and CA files in agent.toml. To see them as a diff, run the join command on the host"
	}
	return `this host was set up by hand. See "If agent.toml already exists" in the manual (reference/agent-toml.md)`
}

// makePlan fetches and validates the join document, and computes the new agent.toml. It writes
// nothing.
func (j *Join) makePlan(ctx context.Context, h *hostState) (*plan, error) {
	machineEdits, err := j.machineEdits(ctx, h)
	if err != nil {
		return nil, err
	}
	rawDocument, err := j.fetchDocument(ctx, h)
	if err != nil {
		return nil, err
	}
	document, err := joindoc.Parse(rawDocument)
	if err != nil {
		return nil, errhint.Errorf("upgrade omen-agent to the same version as the operator's omen command", "%w", err)
	}
	if err := j.replaceDamagedDocument(h, document, rawDocument); err != nil {
		return nil, err
	}
	if err := j.checkMove(h, document); err != nil {
		return nil, err
	}
	if err := j.checkTrustArgument(document); err != nil {
		return nil, err
	}
	p := &plan{document: document, tpm: h.config.tpm, rawDocument: rawDocument, resetsRoots: j.requestsNewTrustRoot(h)}
	if err := j.addChange(ctx, h, p, machineEdits); err != nil {
		return nil, err
	}
	switch editedText := p.configText; {
	case h.config.text == "":
		p.configText = "# Written by omen-agent join. See agent.toml(5) for all keys. Certificate names come from OpenBao.\n\n" + editedText
	case h.config.hasFleetSettings():
		p.isUpdate = h.stage == stageJoined && (editedText == h.config.text || h.configMatchesDocument())
		if !p.isUpdate {
			return nil, &ManualConfigError{Path: j.ConfigPath, HasJoined: h.stage == stageJoined, Diff: string(diff.Diff(j.ConfigPath, []byte(h.config.text), "after this join", []byte(editedText)))}
		}
	}
	if err := j.checkRoots(h, p); err != nil {
		return nil, err
	}
	return p, nil
}

// checkTrustArgument rejects the join argument "trust" if no root CA in the document has DNS name
// constraints. It runs before the host asks an operator for approval.
func (j *Join) checkTrustArgument(d *joindoc.Document) error {
	if !slices.Contains(j.Command.Extras, program.Extra{Kind: program.Trust}) || slices.ContainsFunc(d.PKI.Roots(), issuer.HasDNSConstraints) {
		return nil
	}
	return errhint.Errorf(`see "Limit the root to your domains" in the manual (cas.md). To accept the risk, pass `+program.TrustAnyName+" in place of "+program.Trust,
		"trust: the root CA of this fleet can sign for any name, and %s", program.AnyNameWarning)
}

// configMatchesDocument reports whether the fleet settings in agent.toml still match the host's
// saved join document.
func (h *hostState) configMatchesDocument() bool {
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return false
	}
	configuredPrograms := slices.DeleteFunc(program.BuiltInNames(), func(name string) bool { return !h.config.hasPrograms(name) })
	edits, err := documentEdits(document, configuredPrograms, h.dir.joinDirPath())
	if err != nil {
		return false
	}
	edited, err := applyEdits(h.config.text, edits...)
	return err == nil && edited == h.config.text
}

// machineEdits returns the edits for the hardware-dependent settings in the [tpm] and [seal]
// tables.
func (j *Join) machineEdits(ctx context.Context, h *hostState) ([]tableEdit, error) {
	tpmEdits, err := h.config.tpmEdits(j.Device)
	if err != nil {
		return nil, err
	}
	sealEdits, err := j.sealEdits(ctx, h)
	return slices.Concat(tpmEdits, j.ekEdits(), sealEdits), err
}

// addChange computes the plan's change from machineEdits, the document and the join command.
func (j *Join) addChange(ctx context.Context, h *hostState, p *plan, machineEdits []tableEdit) error {
	if profile := h.config.unlistedProfile(j.Command); profile != "" && !h.config.hasFleetSettings() {
		return &config.Error{File: j.ConfigPath, Err: fmt.Errorf("has a [[certificate]] with profile %s, but the join command does not include that profile", profile),
			Hint: "add the profile to this host's join command, or remove its [[certificate]]"}
	}
	edits, err := documentEdits(p.document, j.Command.Programs, h.dir.joinDirPath())
	if err != nil {
		return err
	}
	changedRoots, err := h.changedRoots(p)
	if err != nil {
		return err
	}
	c, err := j.computeChange(ctx, h, slices.Concat(machineEdits, edits, clientPathEdits(p.document, j.Command.Programs)), changedRoots)
	if err != nil {
		return err
	}
	p.change = *c
	return nil
}

// fetchDocument returns the join document that the command refers to. It downloads the document
// only if neither the host nor j already has it. The download does not authenticate the server,
// because the document is verified against the digest in the command.
func (j *Join) fetchDocument(ctx context.Context, h *hostState) ([]byte, error) {
	for _, document := range [][]byte{h.document, j.document} {
		if j.matchesDigest(document) {
			return document, nil
		}
	}
	err := j.retry(ctx, "cannot get the join document yet; trying again", func() (err error) {
		j.document, err = bao.FetchPinned(ctx, j.Command.Address, j.Command.Mount+"/join/"+j.Command.Digest, j.Command.Digest, joindoc.MaxSize)
		return err
	})
	return j.document, err
}

// stageFirstJoin writes the draft, the CA files, the document and the rollback markers for a first
// join. These files have no effect until the draft is committed.
func (h *hostState) stageFirstJoin(p *plan) error {
	files, err := rollbackMarkers()
	if err != nil {
		return err
	}
	files[joiningDocumentName] = string(p.rawDocument)
	if len(p.settings.Record) > 0 {
		files[config.AppliedName] = p.settings.Record.String()
	}
	if h.config.absent {
		files[markerNoConfig] = ""
	}
	err = h.dir.resetJoinDir()
	if err == nil {
		err = h.writeDraft(p, files)
	}
	if err != nil {
		cleanupErr := h.dir.removeJoinDir()
		return errors.Join(err, cleanupErr)
	}
	return nil
}

// writeDraft writes the new agent.toml, its CA files and extraFiles to the join directory. It then
// validates the draft by loading it as the agent will. A join always drafts a new agent.toml before
// it commits it.
func (h *hostState) writeDraft(p *plan, extraFiles map[string]string) error {
	files, err := h.caFilesFor(p)
	if err != nil {
		return err
	}
	maps.Copy(files, extraFiles)
	files[draftName] = p.configText
	if err := h.dir.writeFiles(files, h.config.mode); err != nil {
		return err
	}
	_, err = config.LoadAs(h.dir.joinDirPath()+"/"+draftName, h.configPath())
	return h.mapErrorLine(err, p.configText)
}

// caFilesFor returns the contents of the CA files for a plan, keyed by file name.
//
// If the join document has not changed, the host's existing files are kept, because the agent may
// have updated them during a CA rotation. In that case only a missing or damaged file is taken from
// the document.
func (h *hostState) caFilesFor(p *plan) (map[string]string, error) {
	files := documentCAFiles(p.document)
	if !p.keepsCAFiles(h) {
		return files, nil
	}
	for name := range files {
		text, err := safefs.ReadFile(filepath.Join(h.dir.joinDirPath(), name), maxFileSize)
		if errors.As(err, new(syscall.Errno)) && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if roots, err := pemutil.ParseCertificates(text); err == nil && len(roots) > 0 {
			files[name] = string(text)
		}
	}
	return files, nil
}

// configPath returns the absolute path of agent.toml.
func (h *hostState) configPath() string { return filepath.Join(h.dir.Path(), h.dir.configName) }

// mapErrorLine translates the line number of an error in the edited text to the corresponding line
// of the existing agent.toml.
func (h *hostState) mapErrorLine(err error, edited string) error {
	var configErr *config.Error
	if errors.As(err, &configErr) && configErr.File == h.configPath() {
		configErr.Line = originalLine(h.config.text, edited, configErr.Line)
	}
	return err
}

// originalLine maps a line number in edited to the number of the same line in original. It returns
// 0 for a line that the join added.
func originalLine(original, edited string, number int) int {
	lines := strings.Split(edited, "\n")
	if number < 1 || number > len(lines) {
		return 0
	}
	line := lines[number-1]
	occurrences := 0
	for _, candidate := range lines[:number] {
		if candidate == line {
			occurrences++
		}
	}
	for i, candidate := range strings.Split(original, "\n") {
		if candidate == line {
			occurrences--
		}
		if occurrences == 0 {
			return i + 1
		}
	}
	return 0
}
