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

var update = flag.Bool("update", false, "write the answers in the pages anew")

// docRunner is one reading of a page.
type docRunner struct {
	*testServer
	shell *shell
	// setup prepares what the requests of a section are about. It is called before
	// each of them, so that the same can be said twice: to bao and by HTTP.
	setup map[string]func()
	// skipSections are sections that another test plays; only is the one to play, where it
	// is not all.
	skipSections []string
	onlySection  string

	section    string // of the request
	lastScript string // the last request
	lastOutput string // to the last request
	updates    []sampleUpdate
}

// sampleUpdate is a sample to write anew.
type sampleUpdate struct {
	block mdtest.Block
	text  string
}

// runDoc plays all blocks of a page in order.
func (p *docRunner) runDoc(t *testing.T, name string) {
	t.Helper()
	text, err := os.ReadFile(name)
	must.OK(t, err)
	for _, b := range mdtest.Blocks(string(text)) {
		if slices.Contains(p.skipSections, b.Section) || p.onlySection != "" && p.onlySection != b.Section {
			continue
		}
		failedBefore := t.Failed()
		p.runBlock(t, b)
		if t.Failed() && !failedBefore {
			t.Logf("%s:%d, %s", name, b.Line, b.Section)
		}
	}
	if *update {
		updated := string(text)
		for i := len(p.updates) - 1; i >= 0; i-- {
			c := p.updates[i]
			updated = updated[:c.block.From] + c.text + updated[c.block.To:]
		}
		must.OK(t, os.WriteFile(name, []byte(updated), 0o644))
	}
}

func (p *docRunner) runBlock(t *testing.T, b mdtest.Block) {
	t.Helper()
	switch {
	case b.Lang == "json":
		p.compareJSON(t, b)
	case b.Lang == "sh":
		p.runRequest(t, b.Section, b.Text)
	case b.Lang == "console":
		p.runConsoleBlock(t, b)
	case b.Lang != "hcl" && b.Lang != "text":
		t.Errorf("line %d: blocks of %q are not known", b.Line, b.Lang)
	}
}

// runRequest runs what a reader would, after what has to be there.
func (p *docRunner) runRequest(t *testing.T, section, script string) {
	t.Helper()
	p.section = section
	if prepare := p.setup[section]; prepare != nil {
		prepare()
	}
	out, err := p.shell.run(t, strings.ReplaceAll(script, "/usr/lib/openbao/plugins", p.pluginDir()))
	if err != nil {
		t.Errorf("%s: %v", script, err)
	}
	p.lastScript, p.lastOutput = script, p.withDocAddresses(out)
}

// withDocAddresses is an answer with the addresses of the pages.
func (p *docRunner) withDocAddresses(text string) string {
	text = strings.ReplaceAll(text, p.node.Address, "https://spire.funlab.casa:8200")
	return strings.ReplaceAll(text, "127.0.0.1", "10.10.2.70")
}

func (p *docRunner) compareJSON(t *testing.T, b mdtest.Block) {
	t.Helper()
	response, err := mdtest.Parse(p.lastOutput)
	if err != nil {
		t.Error(err)
		return
	}
	if *update {
		p.updates = append(p.updates, sampleUpdate{b, render("", response, "") + "\n"})
		return
	}
	sample, err := mdtest.Parse(b.Text)
	if err != nil {
		t.Error(err)
		return
	}
	for _, difference := range mdtest.Differences(sample, response) {
		t.Error(difference)
	}
}

// runConsoleBlock types the lines that begin with "$ ", and compares what is printed
// with the lines below.
func (p *docRunner) runConsoleBlock(t *testing.T, b mdtest.Block) {
	t.Helper()
	var transcript strings.Builder
	for i, exchange := range strings.Split("\n"+b.Text, "\n$ ") {
		if i == 0 {
			continue // typed by root, on a host
		}
		command, sample, _ := strings.Cut(exchange, "\n")
		p.runRequest(t, b.Section, command)
		transcript.WriteString("$ " + command + "\n" + strings.TrimRight(p.lastOutput, "\n") + "\n\n")
		if !*update {
			for _, difference := range mdtest.DifferentTable(sample, p.lastOutput) {
				t.Error(difference)
			}
		}
	}
	if *update && transcript.Len() > 0 {
		p.updates = append(p.updates, sampleUpdate{b, strings.TrimRight(transcript.String(), "\n") + "\n"})
	}
}
