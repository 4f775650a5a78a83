// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"fmt"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// Entry is a term and its description in a list on the manual page.
type Entry struct{ Name, Text string }

// Section is an additional section of the manual page that consists of a list.
type Section struct {
	Title   string
	Entries []Entry
}

// ManPageInfo holds the parts of a manual page that kong's model does not provide.
type ManPageInfo struct {
	Date        time.Time
	Version     string
	Summary     string // one-line description for whatis(1)
	Description string // paragraphs separated by blank lines
	ExitCodes   []Entry
	Environment []Entry
	Sections    []Section // program-specific sections
	Files       []Entry
	SeeAlso     []string // references in the format "name(section)"
}

// ManPage returns the program's manual page for section 1, in roff with the man(7) macros.
func ManPage(app *kong.Application, info ManPageInfo) string {
	var p pageWriter
	commands := visibleCommands(app)
	p.writeLine(".TH %s 1 %s %q", strings.ToUpper(escapeRoff(app.Name)), info.Date.UTC().Format("2006-01-02"), app.Name+" "+info.Version)
	p.writeSection("NAME")
	p.writeLine(`%s \- %s`, escapeRoff(app.Name), escapeRoff(info.Summary))
	p.writeSection("SYNOPSIS")
	p.writeSynopsis(app.Name, commands)
	p.writeSection("DESCRIPTION")
	p.writeParagraphs(paragraphs(info.Description))
	p.writeSection("COMMANDS")
	for _, c := range commands[1:] {
		p.writeCommand(app.Name, c)
	}
	p.writeSection("OPTIONS")
	p.writeText("These options apply to every command.")
	p.writeFlags(commands[0].flags)
	p.writeEntries("EXIT STATUS", info.ExitCodes)
	p.writeEntries("ENVIRONMENT", info.Environment)
	for _, s := range info.Sections {
		p.writeEntries(s.Title, s.Entries)
	}
	p.writeEntries("FILES", info.Files)
	if examples := Examples(app.Name, app.Node); len(examples) > 0 {
		p.writeSection("EXAMPLES")
		p.writeVerbatim(exampleLines(examples))
	}
	p.writeSection("SEE ALSO")
	p.writeReferences(info.SeeAlso)
	return p.String()
}

// pageWriter accumulates the roff source of a manual page.
type pageWriter struct{ strings.Builder }

func (p *pageWriter) writeLine(format string, args ...any) { fmt.Fprintf(p, format+"\n", args...) }

func (p *pageWriter) writeSection(name string) { p.writeLine(".SH %s", name) }

// maxLineLength is the length in bytes at which writeText wraps lines.
const maxLineLength = 78

// writeText escapes text and writes it as wrapped lines.
func (p *pageWriter) writeText(text string) {
	line := ""
	for word := range strings.FieldsSeq(text) {
		word = escapeRoff(word)
		if line != "" && len(line)+1+len(word) > maxLineLength {
			p.writeLine("%s", line)
			line = ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	p.writeLine("%s", line)
}

func (p *pageWriter) writeParagraphs(paragraphs []string) {
	for i, paragraph := range paragraphs {
		if i > 0 {
			p.writeLine(".PP")
		}
		if isVerbatim(paragraph) {
			p.writeVerbatim(strings.Split(paragraph, "\n"))
		} else {
			p.writeText(paragraph)
		}
	}
}

// writeVerbatim writes lines that are neither filled nor hyphenated.
func (p *pageWriter) writeVerbatim(lines []string) {
	p.writeLine(".nf")
	for _, line := range lines {
		p.writeLine("%s", escapeRoff(line))
	}
	p.writeLine(".fi")
}

func (p *pageWriter) writeSynopsis(name string, commands []command) {
	first := true
	for _, c := range commands {
		if len(c.children) > 0 {
			continue
		}
		if !first {
			p.writeLine(".br")
		}
		first = false
		p.writeLine(`.B %s %s`, escapeRoff(name), escapeRoff(c.path))
		if len(c.flags) > 0 {
			p.writeLine(`[\fIoptions\fR]`)
		}
		for _, argument := range c.node.Positional {
			format := `[\fI%s\fR]`
			if argument.Required {
				format = `\fI%s\fR`
			}
			p.writeLine(format, escapeRoff(argumentName(argument)))
		}
	}
}

func (p *pageWriter) writeCommand(program string, c command) {
	p.writeLine(".SS %s", escapeRoff(c.path))
	p.writeParagraphs(c.description())
	for _, argument := range c.node.Positional {
		p.writeItem(`\fI`+escapeRoff(argumentName(argument))+`\fR`, argument.Help)
	}
	p.writeFlags(c.flags)
	if examples := Examples(program, c.node); len(examples) > 0 && len(c.children) == 0 {
		p.writeLine(".PP\nExamples:\n.PP\n.RS")
		p.writeVerbatim(exampleLines(examples))
		p.writeLine(".RE")
	}
}

func (p *pageWriter) writeFlags(flags []*kong.Flag) {
	for _, flag := range flags {
		var names []string
		for _, spelling := range flagSpellings(flag) {
			names = append(names, `\fB`+escapeRoff(spelling)+`\fR`)
		}
		name := strings.Join(names, ", ")
		if takesValue(flag) {
			name += `=\fI` + escapeRoff(placeholder(flag)) + `\fR`
		}
		p.writeItem(name, flagHelp(flag))
	}
}

// writeItem writes a tagged paragraph. The caller must already have escaped name.
func (p *pageWriter) writeItem(name, text string) {
	p.writeLine(".TP")
	p.writeLine("%s", name)
	p.writeText(text)
}

func (p *pageWriter) writeEntries(section string, entries []Entry) {
	if len(entries) == 0 {
		return
	}
	p.writeSection(section)
	for _, e := range entries {
		p.writeItem(`\fB`+escapeRoff(e.Name)+`\fR`, e.Text)
	}
}

func (p *pageWriter) writeReferences(pages []string) {
	for i, name := range pages {
		title, section, _ := strings.Cut(strings.TrimSuffix(name, ")"), "(")
		comma := ","
		if i == len(pages)-1 {
			comma = ""
		}
		p.writeLine(`.BR %s (%s)%s`, escapeRoff(title), section, comma)
	}
}

// escapeRoff escapes the characters that roff would interpret or typeset differently, such as
// backslashes, hyphens, quotes and a leading dot. Readers can then copy commands from the rendered
// page.
func escapeRoff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "`", "\\(ga", "'", "\\(aq", "^", `\(ha`, "~", `\(ti`, "…", "...").Replace(text)
	if strings.HasPrefix(text, ".") {
		text = `\&` + text
	}
	return text
}
