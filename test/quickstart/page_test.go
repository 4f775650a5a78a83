// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/termsafe"
)

// A page runs the code blocks of one Markdown page, as a reader who follows it would. A console
// block holds commands and their expected output. Directives before a block say what else the
// reader does:
//
//	write HOSTS:PATH          the block is the content of a file
//	append HOSTS:PATH         the block goes at the end of a file
//	prepend HOSTS:PATH        the block goes at the start of a file
//	insert HOSTS:PATH LINE    the block goes after LINE; see mdtest.InsertLines
//	remove HOSTS:PATH         the block's lines are deleted from a file
//	exit CODE                 the last command exits with CODE
//	wait                      each command is repeated until it behaves as shown
//	background                the last command keeps running after its output has appeared
//	capture NAME REGEXP       the first group in the output replaces NAME from then on
//	input TEXT                the reader types TEXT at the next prompt
//	event NAME                something happens to the reader before the block; see events
type page struct {
	// path is relative to the module's root. An anchor limits the run to one part of the page.
	path string
	// sections limits the run to the blocks under these headings. The default is the whole page.
	sections []string
	// events simulate what happens to the reader, such as a new motherboard. They must not do setup
	// that the page omits.
	events map[string]func(*pageRun)
	// values replace the page's placeholders, such as a key share that only the reader knows.
	values map[string]string
	// untrustedTPMs runs "omen init" exactly as shown. By default, the test adds the root of its
	// software TPMs, because the plugin would already trust the vendor of a reader's hardware TPM.
	untrustedTPMs bool
	// hasBuildStep skips the page's sh blocks, which run on the build machine.
	hasBuildStep bool
}

// A pageRun is the state of a page that is being run.
type pageRun struct {
	page
	t          *testing.T
	hosts      map[string]*debianHost
	shellState string // the file in which each host keeps the shell's variables and directory
	background []*pageCommand
}

// pageWaitTimeout limits how long a block with the directive "wait" is repeated.
const pageWaitTimeout = 4 * time.Minute

// runPage runs a page on the given hosts. It continues after unexpected output, so that one run
// reports every stale sample. It stops at the first unexpected exit code.
func runPage(t *testing.T, module string, p page, hosts ...*debianHost) {
	t.Helper()
	r := &pageRun{page: p, t: t, hosts: map[string]*debianHost{}, shellState: "/run/page-" + rand.Text()}
	if r.values == nil {
		r.values = map[string]string{}
	}
	for _, h := range hosts {
		r.hosts[h.name] = h.forTest(t)
	}
	// The Keylime guide gives Keylime's servers their own host. Most tests save that host, as the quick start does.
	if bao, hasBao := r.hosts["bao"]; hasBao && r.hosts["keylime"] == nil {
		r.hosts["keylime"] = bao
		r.values["host.keylime"] = "host.bao"
	}
	text := string(must.Get(mdtest.ReadPage(filepath.Join(module, p.path)))(t))
	blocks := mdtest.ParseBlocks(text)
	for _, section := range p.sections {
		if !strings.Contains(text, "# "+section+"\n") {
			t.Fatalf("%s has no section %q", p.path, section)
		}
	}
	if len(p.sections) > 0 {
		blocks = slices.DeleteFunc(blocks, func(b mdtest.Block) bool { return !slices.Contains(p.sections, b.Section) })
	}
	isStep := func(b mdtest.Block) bool { return b.Lang == "console" || len(mdtest.Directives(text, b)) > 0 }
	if !slices.ContainsFunc(blocks, isStep) {
		t.Fatalf("%s has no steps to follow in sections %q", p.path, p.sections)
	}
	for _, block := range blocks {
		r.runBlock(block, mdtest.Directives(text, block))
	}
	for _, command := range r.background {
		if output, code := command.finish(); code != 0 {
			t.Errorf("%s: a background command exited with %d:\n%s", p.path, code, output)
		}
	}
}

// forTest returns a copy of h that reports failures to t, for use in a subtest.
func (h *debianHost) forTest(t *testing.T) *debianHost {
	clone := *h
	clone.t = t
	return &clone
}

func (r *pageRun) host(name string) *debianHost {
	r.t.Helper()
	h, ok := r.hosts[name]
	if !ok {
		r.t.Fatalf("%s uses the host %s, which the test has not started", r.path, name)
	}
	return h
}

// expand replaces the placeholders in text. It replaces only whole words.
func (r *pageRun) expand(text string) string {
	for name, value := range r.values {
		text = regexp.MustCompile(`\b`+regexp.QuoteMeta(name)+`\b`).ReplaceAllLiteralString(text, value)
	}
	return text
}

// commandOptions holds the directives that apply to a console block.
type commandOptions struct {
	exitCode         int
	wait, background bool
	inputs           []string
	captures         map[string]*regexp.Regexp
}

func (r *pageRun) runBlock(block mdtest.Block, directives []mdtest.Directive) {
	r.t.Helper()
	position := fmt.Sprintf("%s:%d", r.path, block.Line)
	options := commandOptions{captures: map[string]*regexp.Regexp{}}
	for _, d := range directives {
		switch d.Name {
		case "write", "append", "prepend", "insert", "remove":
			r.editFile(d, r.expand(block.Text))
		case "exit":
			options.exitCode = must.Get(strconv.Atoi(d.Argument))(r.t)
		case "wait":
			options.wait = true
		case "background":
			options.background = true
		case "input":
			options.inputs = append(options.inputs, d.Argument)
		case "capture":
			name, pattern, _ := strings.Cut(d.Argument, " ")
			options.captures[name] = regexp.MustCompile("(?m)" + pattern)
		case "event":
			event, ok := r.events[d.Argument]
			if !ok {
				r.t.Fatalf("%s: the test has no event %q", position, d.Argument)
			}
			event(r)
		default:
			r.t.Fatalf("%s: unknown directive %q", position, d.Name)
		}
	}
	switch {
	case block.Lang == "console":
		r.runSession(position, must.Get(mdtest.ParseExchanges(block.Text))(r.t), options)
	case block.Lang == "sh" && !r.hasBuildStep:
		r.t.Fatalf("%s: commands must be in a console block, with a prompt that names the host", position)
	}
}

// editFile applies a directive that changes a file. A relative path starts in /root.
func (r *pageRun) editFile(d mdtest.Directive, text string) {
	r.t.Helper()
	target, anchor, _ := strings.Cut(d.Argument, " ")
	anchor = r.expand(anchor)
	hostNames, path, _ := strings.Cut(target, ":")
	path = termsafe.Quote(path)
	for name := range strings.SplitSeq(hostNames, ",") {
		h := r.host(name)
		content := text
		if d.Name != "write" {
			content = editedContent(r.t, d.Name, h.mustRun("cat "+path)+"\n", anchor, text)
		}
		h.mustRun("printf %s " + termsafe.Quote(content) + " >" + path)
	}
}

func editedContent(t *testing.T, directive, content, anchor, text string) string {
	t.Helper()
	switch directive {
	case "append":
		return content + "\n" + text
	case "prepend":
		return text + content
	case "insert":
		return must.Get(mdtest.InsertLines(content, anchor, text))(t)
	default:
		if !strings.Contains(content, text) {
			t.Fatalf("cannot remove %q from:\n%s", text, content)
		}
		return strings.Replace(content, text, "", 1)
	}
}

// runSession runs the commands of a console block, and then captures placeholders from their output.
func (r *pageRun) runSession(position string, session []mdtest.Exchange, options commandOptions) {
	r.t.Helper()
	var transcript strings.Builder
	inputs := &inputQueue{}
	for _, input := range options.inputs {
		inputs.lines = append(inputs.lines, r.expand(input))
	}
	for i, exchange := range session {
		exchange.Command = r.expand(exchange.Command)
		exchange.Output = r.expand(exchange.Output)
		if !r.untrustedTPMs && !strings.Contains(exchange.Command, "--virtual-roots") {
			exchange.Command = strings.Replace(exchange.Command, "omen init", "omen init --virtual-roots /root/vendor.pem", 1)
		}
		switch last := i == len(session)-1; {
		case last && options.background:
			transcript.WriteString(r.startInBackground(position, exchange, inputs))
		case last:
			transcript.WriteString(r.runCommand(position, exchange, inputs, options.exitCode, options.wait))
		default:
			transcript.WriteString(r.runCommand(position, exchange, inputs, 0, options.wait))
		}
	}
	for name, pattern := range options.captures {
		match := pattern.FindStringSubmatch(transcript.String())
		if len(match) < 2 {
			r.t.Fatalf("%s: %q captures nothing from:\n%s", position, pattern, &transcript)
		}
		r.values[name] = match[1]
	}
}

// runCommand runs one command and checks its exit code and output. If the daemon holds the
// installation lock, runCommand repeats the command, as the hint tells the reader to do.
func (r *pageRun) runCommand(position string, exchange mdtest.Exchange, inputs *inputQueue, wantCode int, repeat bool) (output string) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), pageWaitTimeout)
	defer cancel()
	var code int
	// The checks below report a timeout, with the last output.
	_ = wait.Poll(ctx, func(context.Context) error {
		output, code = r.host(exchange.Host).startPageCommand(r.shellState, exchange.Command, inputs).finish()
		locked := code != wantCode && strings.Contains(output, "another omen-agent is installing")
		if locked || repeat && (code != wantCode || !matchesSample(exchange.Output, output)) {
			return fmt.Errorf("exit code %d", code)
		}
		return nil
	})
	r.t.Logf("%s# %s\n%s", exchange.Host, exchange.Command, output)
	if code != wantCode {
		r.t.Fatalf("%s: %s exited with %d, want %d", position, exchange.Command, code, wantCode)
	}
	if !matchesSample(exchange.Output, output) {
		r.t.Errorf("%s: the output of %s does not match the sample:\n%s", position, exchange.Command, exchange.Output)
	}
	return output
}

// startInBackground starts a command, and returns once it has printed the sample.
func (r *pageRun) startInBackground(position string, exchange mdtest.Exchange, inputs *inputQueue) (output string) {
	r.t.Helper()
	command := r.host(exchange.Host).startPageCommand(r.shellState, exchange.Command, inputs)
	r.background = append(r.background, command)
	wait.ForSuccess(r.t, pageWaitTimeout, func(context.Context) error {
		output = command.output()
		if !matchesSample(exchange.Output+"\n…", output) {
			return fmt.Errorf("%s: the output of %s does not match the sample:\n%s", position, exchange.Command, output)
		}
		return nil
	})
	r.t.Logf("%s# %s\n%s", exchange.Host, exchange.Command, output)
	return output
}

// volatileText matches relative times and Omen's version, which differ from run to run.
var volatileText = regexp.MustCompile(`\b\d+[dhms]\w* ago\b|\bin \d+[dhms]\w*|\bv0\.\d+\.\d+[-.\w]*`)

// matchesSample reports whether output matches a sample from a page. An empty sample matches any
// output.
func matchesSample(sample, output string) bool {
	if sample == "" {
		return true
	}
	sample = volatileText.ReplaceAllString(sample, "{volatile}")
	output = volatileText.ReplaceAllString(output, "{volatile}")
	return len(mdtest.DiffOutput(sample, output)) == 0
}
