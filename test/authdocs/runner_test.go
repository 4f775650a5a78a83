// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

var update = flag.Bool("update", false, "rewrite the sample responses in the documents")

// A docRunner executes the code blocks of a document in one shell.
type docRunner struct {
	*testServer
	shell *shell
	// setup maps a section title to a function that prepares the section's requests. The function
	// runs before each request, because the documents show many requests twice: with bao and with
	// curl.
	setup map[string]func()

	section    string // title of the current section
	lastScript string // most recent request
	lastOutput string // output of lastScript
	updates    []sampleUpdate
}

// A sampleUpdate is the new text of a sample, which -update writes to the document.
type sampleUpdate struct {
	block mdtest.Block
	text  string
}

// runDoc runs all code blocks of a document in order.
func (r *docRunner) runDoc(t *testing.T, name string) {
	t.Helper()
	r.runMatching(t, name, func(mdtest.Block) bool { return true })
}

// runSection runs the code blocks of one section of a document.
func (r *docRunner) runSection(t *testing.T, name, section string) {
	t.Helper()
	r.runMatching(t, name, func(b mdtest.Block) bool { return b.Section == section })
}

func (r *docRunner) runMatching(t *testing.T, name string, include func(mdtest.Block) bool) {
	t.Helper()
	text, err := mdtest.ReadPage(name)
	must.OK(t, err)
	blocks := slices.DeleteFunc(mdtest.ParseBlocks(string(text)), func(b mdtest.Block) bool { return !include(b) })
	if len(blocks) == 0 {
		t.Fatalf("%s has no matching code blocks", name)
	}
	r.updates = nil
	for _, b := range blocks {
		failedBefore := t.Failed()
		r.runBlock(t, b)
		if t.Failed() && !failedBefore {
			t.Logf("%s:%d, %s", name, b.Line, b.Section)
		}
	}
	if *update && len(r.updates) > 0 {
		updated := string(text)
		for _, c := range slices.Backward(r.updates) {

			updated = updated[:c.block.Start] + c.text + updated[c.block.End:]
		}
		must.OK(t, os.WriteFile(name, []byte(updated), 0o644))
	}
}

func (r *docRunner) runBlock(t *testing.T, b mdtest.Block) {
	t.Helper()
	switch {
	case b.Lang == "json":
		r.compareJSON(t, b)
	case b.Lang == "sh":
		r.runRequest(t, b.Section, b.Text)
	case b.Lang == "console":
		r.runConsoleBlock(t, b)
	case b.Lang != "hcl" && b.Lang != "text":
		t.Errorf("line %d: unknown block language %q", b.Line, b.Lang)
	}
}

// runRequest calls the section's setup function, runs script, and saves its output.
func (r *docRunner) runRequest(t *testing.T, section, script string) {
	t.Helper()
	r.section = section
	if prepare := r.setup[section]; prepare != nil {
		prepare()
	}
	out, err := r.shell.run(t, strings.ReplaceAll(script, "/usr/lib/openbao/plugins", r.pluginDir()))
	if err != nil {
		t.Errorf("%s: %v", script, err)
	}
	r.lastScript = script
	r.lastOutput = r.withDocAddresses(out)
}

// withDocAddresses replaces the test server's addresses with the example addresses of the
// documents.
func (r *docRunner) withDocAddresses(text string) string {
	text = strings.ReplaceAll(text, r.node.Address, "https://spire.funlab.casa:8200")
	return strings.ReplaceAll(text, "127.0.0.1", "10.10.2.70")
}

func (r *docRunner) compareJSON(t *testing.T, b mdtest.Block) {
	t.Helper()
	response, err := mdtest.ParseResponse(r.lastOutput)
	if err != nil {
		t.Error(err)
		return
	}
	if *update {
		r.updates = append(r.updates, sampleUpdate{b, render("", response, "") + "\n"})
		return
	}
	sample, err := mdtest.ParseResponse(b.Text)
	if err != nil {
		t.Error(err)
		return
	}
	for _, difference := range mdtest.DiffJSON(sample, response) {
		t.Error(difference)
	}
}

// runConsoleBlock runs the lines that start with "$ ", and compares the output of each with the
// lines that follow it.
func (r *docRunner) runConsoleBlock(t *testing.T, b mdtest.Block) {
	t.Helper()
	var transcript strings.Builder
	for i, exchange := range strings.Split("\n"+b.Text, "\n$ ") {
		if i == 0 {
			// Skip the text before the first "$ ", which shows commands for root on a host.
			continue
		}
		command, sample, _ := strings.Cut(exchange, "\n")
		r.runRequest(t, b.Section, command)
		transcript.WriteString("$ " + command + "\n" + strings.TrimRight(r.lastOutput, "\n") + "\n\n")
		if !*update {
			for _, difference := range mdtest.DiffTable(sample, r.lastOutput) {
				t.Error(difference)
			}
		}
	}
	if *update && transcript.Len() > 0 {
		r.updates = append(r.updates, sampleUpdate{b, strings.TrimRight(transcript.String(), "\n") + "\n"})
	}
}
