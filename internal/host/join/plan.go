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
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/issuer"
)

// A plan is what will be written when OpenBao lets this host in.
type plan struct {
	document *joindoc.Document
	tpm      config.TPM
	source   []byte // the document as it is written
	text     string // of agent.toml
	changes  bool   // a host that has joined, and not one that is new

	resetsRoots bool // the document's roots replace the pinned roots, although the document is not new
}

// DifferenceError means that agent.toml was written by hand. It shows what has to change.
type DifferenceError struct {
	Path string
	Diff string // as diff -u shows it
}

// Error says whose the file is.
func (e *DifferenceError) Error() string {
	return e.Path + " already connects this host to OpenBao and was not changed"
}

// plan gets the document, and says what this host would have of it.
func (j *Join) plan(ctx context.Context, h *found) (*plan, error) {
	own, err := j.machine(ctx, h)
	if err != nil {
		return nil, err
	}
	text, err := j.known(ctx, h)
	if err != nil {
		return nil, err
	}
	document, err := joindoc.Parse(text)
	if err != nil {
		return nil, errhint.Errorf("upgrade omen-agent to the version of omen that the operator uses", "%w", err)
	}
	if err := j.checkTrust(document); err != nil {
		return nil, err
	}
	after, err := j.amended(document, h, own)
	if err != nil {
		return nil, err
	}
	p := &plan{document: document, tpm: h.now.tpm, source: text, text: after, resetsRoots: j.lacksNamedRoot(h)}
	if err := j.checkRoots(h, p); err != nil {
		return nil, err
	}
	switch {
	case h.now.text == "":
		p.text = "# Written by omen-agent join. agent.toml(5) has every key; names stand in OpenBao.\n\n" + after
	case h.now.ofFleet():
		p.changes = h.stage == joined && (after == h.now.text || h.isOurs())
		if !p.changes {
			return nil, &DifferenceError{Path: j.Config, Diff: string(diff.Diff(j.Config, []byte(h.now.text), "for this line", []byte(after)))}
		}
	}
	return p, nil
}

// checkTrust refuses the word trust if no root has name limits, before anybody is asked for an approval.
func (j *Join) checkTrust(d *joindoc.Document) error {
	if !slices.Contains(j.Line.Extras, program.Extra{Kind: program.Trust}) || slices.ContainsFunc(d.PKI.Roots(), issuer.LimitsNames) {
		return nil
	}
	return errhint.Errorf("have an operator limit the CA to your domains; or accept that with "+program.TrustAnyName+" in place of "+program.Trust,
		"trust: the root of this fleet may sign for any name: %s", program.AnyNameWarning)
}

// isOurs reports whether agent.toml still says what join wrote by the host's document.
func (h *found) isOurs() bool {
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return false
	}
	kept := slices.DeleteFunc(program.Words(), func(word string) bool { return !h.now.keeps(word) })
	tables, err := tablesOf(document, kept, h.place.folder())
	return err == nil && amend(h.now.text, tables...) == h.now.text
}

// machine returns what agent.toml lacks about this machine.
func (j *Join) machine(ctx context.Context, h *found) ([]table, error) {
	tpm, err := h.now.machine(j.Device)
	if err != nil {
		return nil, err
	}
	seal, err := j.seal(ctx, h)
	return slices.Concat(tpm, j.endorsement(), seal), err
}

// amended returns the agent.toml for this line, with the tables of the machine.
func (j *Join) amended(document *joindoc.Document, h *found, own []table) (string, error) {
	if profile := h.now.extra(j.Line); profile != "" && !h.now.ofFleet() {
		return "", &config.Error{File: j.Config, Err: fmt.Errorf("has a [[certificate]] of profile %s, but this line does not include that program", profile),
			Hint: "add the program to the line for this host, or remove its [[certificate]]"}
	}
	tables, err := tablesOf(document, j.Line.Words, h.place.folder())
	return amend(h.now.text, slices.Concat(own, tables, clientPath(document, j.Line.Words), extraTables(j.Line.Extras))...), err
}

// known returns the document of the line. If this host does not have it, it is fetched once, from
// any server that answers: only its hash is trusted.
func (j *Join) known(ctx context.Context, h *found) ([]byte, error) {
	for _, document := range [][]byte{h.document, j.document} {
		if j.isBy(document) {
			return document, nil
		}
	}
	err := j.patiently(ctx, "cannot get the join document yet; trying again", func() (err error) {
		j.document, err = bao.Pinned(ctx, j.Line.Address, j.Line.Mount+"/join/"+j.Line.Digest, j.Line.Digest, joindoc.MaxSize)
		return err
	})
	return j.document, err
}

// lay prepares the first join of a host. Nothing of it is in force yet.
func (h *found) lay(p *plan) error {
	files, err := before()
	if err != nil {
		return err
	}
	if files[joiningName] = string(p.source); h.now.absent {
		files[noneName] = ""
	}
	if err = h.place.reset(); err == nil {
		err = h.draft(p, files)
	}
	if err != nil {
		cleanupErr := h.place.discard()
		return errors.Join(err, cleanupErr)
	}
	return nil
}

// draft writes the new agent.toml into our folder, with its CAs and other files, and loads it as
// the agent will. Every agent.toml that join writes is drafted first, and then committed.
func (h *found) draft(p *plan, others map[string]string) error {
	files, err := h.authorities(p)
	if err != nil {
		return err
	}
	maps.Copy(files, others)
	files[newName] = p.text
	if err := h.place.write(files, h.now.mode); err != nil {
		return err
	}
	_, err = config.LoadNew(h.place.folder()+"/"+newName, h.path())
	return h.inPlace(err, p.text)
}

// authorities returns the CA files for a plan, by name. If the document has not changed, the existing
// files are kept, because the agent may have followed a CA rotation since the host joined. Only a
// missing or damaged file is then written from the document.
func (h *found) authorities(p *plan) (map[string]string, error) {
	files := authorities(p.document)
	if !p.keepsRoots(h) {
		return files, nil
	}
	for name := range files {
		text, err := safefs.ReadFile(filepath.Join(h.place.folder(), name), maxText)
		if errors.As(err, new(syscall.Errno)) && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if roots, err := pemutil.Certificates(text); err == nil && len(roots) > 0 {
			files[name] = string(text)
		}
	}
	return files, nil
}

// path is that of agent.toml.
func (h *found) path() string { return filepath.Join(h.place.Path(), h.place.name) }

// inPlace gives a fault in a draft the line number of the existing agent.toml.
func (h *found) inPlace(err error, text string) error {
	var fault *config.Error
	if errors.As(err, &fault) && fault.File == h.path() {
		fault.Line = lineBefore(h.now.text, text, fault.Line)
	}
	return err
}

// lineBefore is the number that a line of the text had before join added to it, 0 for one of
// join's.
func lineBefore(before, text string, number int) int {
	lines := strings.Split(text, "\n")
	if number < 1 || number > len(lines) {
		return 0
	}
	line, nth := lines[number-1], 0
	for _, other := range lines[:number] {
		if other == line {
			nth++
		}
	}
	for i, other := range strings.Split(before, "\n") {
		if other == line {
			nth--
		}
		if nth == 0 {
			return i + 1
		}
	}
	return 0
}
