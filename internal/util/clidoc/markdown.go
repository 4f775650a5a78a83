// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/alecthomas/kong"
)

// Markdown returns the body of the program's command reference, without a title. Of info, it uses
// only the environment variables.
func Markdown(app *kong.Application, info ManPageInfo) string {
	w := newMarkdownWriter()
	root := visibleCommands(app)[0]
	w.writeCode("text", root.usage(app.Name))
	for _, group := range root.groups() {
		fmt.Fprintf(w, "\n| %s | Purpose |\n|---|---|\n", group.title)
		for _, c := range group.commands {
			anchor := strings.ReplaceAll(app.Name+" "+c.path, " ", "-")
			fmt.Fprintf(w, "| [`%s`](#%s) | %s |\n", c.path, anchor, w.format(c.node.Help))
		}
	}
	w.writeSection("Global flags", "Flag", flagEntries(root.flags))
	w.writeSection("Environment variables", "Variable", info.Environment)
	for _, group := range root.groups() {
		fmt.Fprintf(w, "\n## %s\n", group.title)
		for _, c := range group.commands {
			w.writeCommand(app.Name, c)
		}
	}
	return w.String()
}

// markdownWriter accumulates a Markdown document.
type markdownWriter struct {
	strings.Builder
	codePattern *regexp.Regexp // matches the parts of a help text that are set as code
}

func newMarkdownWriter() *markdownWriter {
	return &markdownWriter{codePattern: regexp.MustCompile(strings.Join([]string{
		`"[^"]+"`,                                    // a quoted command or key
		`\B'[^' ]+'`,                                 // a quoted shell word
		`\B--[a-z][a-z-]*(?:=\w+)?`,                  // a flag
		`\[+[a-z_]+\]+`,                              // a TOML table
		`\B/[\w./-]*\w`,                              // an absolute path
		`\b[a-z]+:(?://)?[\w.:=]*\w`,                 // a URL, or an argument such as secret:NAME
		`\b[A-Za-z]+(?:_\w+)+(?:=\w+)?`,              // a key or variable with an underscore
		`\b[\w-]+\.(?:toml|pem|service)\b(?:\(5\))?`, // a file or unit
	}, "|"))}
}

// format converts a paragraph of help text to one line of Markdown.
func (w *markdownWriter) format(text string) string {
	return w.codePattern.ReplaceAllStringFunc(strings.Join(strings.Fields(text), " "), func(code string) string {
		return "`" + strings.Trim(code, `"`) + "`"
	})
}

func (w *markdownWriter) writeCommand(program string, c command) {
	fmt.Fprintf(w, "\n### %s %s\n", program, c.path)
	w.writeCode("text", c.usage(program))
	for _, paragraph := range c.description() {
		if isVerbatim(paragraph) {
			w.writeCode("text", strings.TrimSpace(paragraph))
		} else {
			fmt.Fprintf(w, "\n%s\n", w.format(paragraph))
		}
	}
	w.writeTable("Argument", argumentEntries(c.node))
	w.writeTable("Flag", flagEntries(c.flags))
	w.writeCode("sh", exampleLines(Examples(program, c.node))...)
}

func (w *markdownWriter) writeSection(title, column string, entries []Entry) {
	fmt.Fprintf(w, "\n## %s\n", title)
	w.writeTable(column, entries)
}

func (w *markdownWriter) writeTable(column string, entries []Entry) {
	if len(entries) == 0 {
		return
	}
	fmt.Fprintf(w, "\n| %s | Description |\n|---|---|\n", column)
	escaper := strings.NewReplacer("|", `\|`)
	for _, e := range entries {
		fmt.Fprintf(w, "| `%s` | %s |\n", escaper.Replace(e.Name), escaper.Replace(w.format(e.Text)))
	}
}

func (w *markdownWriter) writeCode(language string, lines ...string) {
	if len(lines) > 0 {
		fmt.Fprintf(w, "\n```%s\n%s\n```\n", language, strings.Join(lines, "\n"))
	}
}
