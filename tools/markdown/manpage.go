// SPDX-License-Identifier: Apache-2.0

package markdown

import (
	"fmt"
	"strings"
	"time"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	table "github.com/yuin/goldmark/extension/ast"
	"github.com/yuin/goldmark/text"
)

// Header holds the metadata of a manual page.
type Header struct {
	Name    string
	Section int
	Date    time.Time
	Version string
	Summary string
	SeeAlso []string // references of the form "name(section)"
}

// ToManPage converts Markdown source to roff with the macros of man(7).
func ToManPage(source []byte, header Header) ([]byte, error) {
	w := writer{source: source}
	w.line(`.TH %s %d %s %q`, escapeRoff(strings.ToUpper(header.Name)), header.Section, header.Date.UTC().Format(time.DateOnly), header.Version)
	w.line(".SH NAME\n%s \\- %s", escapeRoff(header.Name), escapeRoff(header.Summary))
	w.line(".SH DESCRIPTION")
	w.afterHeading = true
	document := goldmark.New(goldmark.WithExtensions(extension.Table)).Parser().Parse(text.NewReader(source))
	for node := document.FirstChild(); node != nil; node = node.NextSibling() {
		if err := w.block(node); err != nil {
			return nil, err
		}
	}
	w.line(".SH SEE ALSO")
	for n, page := range header.SeeAlso {
		name, section, _ := strings.Cut(strings.TrimSuffix(page, ")"), "(")
		w.line(".BR %s (%s)%s", escapeRoff(name), section, strings.Repeat(",", min(1, len(header.SeeAlso)-1-n)))
	}
	return []byte(w.out.String()), w.err
}

type writer struct {
	source       []byte
	out          strings.Builder
	afterHeading bool // the next paragraph follows a heading and needs no .PP
	err          error
}

func (w *writer) line(format string, args ...any) { fmt.Fprintf(&w.out, format+"\n", args...) }

// block writes a heading, paragraph, list, table or code block.
func (w *writer) block(node ast.Node) error {
	switch n := node.(type) {
	case *ast.Heading:
		w.heading(n)
		return w.err
	case *ast.Paragraph, *ast.TextBlock:
		w.startParagraph()
		w.wrap(w.inline(n))
	case *ast.List:
		return w.list(n)
	case *ast.FencedCodeBlock, *ast.CodeBlock:
		w.codeBlock(n)
	case *table.Table:
		w.table(n)
	default:
		return fmt.Errorf("no way to say a %s in a manual page", node.Kind())
	}
	w.afterHeading = false
	return w.err
}

// heading writes a section or subsection heading. It skips the document's title, which the NAME
// section replaces.
func (w *writer) heading(n *ast.Heading) {
	switch {
	case n.Level == 2:
		w.line(".SH %s", w.inline(n))
	case n.Level > 2:
		w.line(".SS %s", w.inline(n))
	}
	w.afterHeading = true
}

func (w *writer) startParagraph() {
	if !w.afterHeading {
		w.line(".PP")
	}
}

func (w *writer) list(n *ast.List) error {
	for item := n.FirstChild(); item != nil; item = item.NextSibling() {
		if n.IsOrdered() || item.ChildCount() != 1 {
			return fmt.Errorf("no way to say a %s with numbers or more than one paragraph", n.Kind())
		}
		w.line(`.IP \(bu 2`)
		w.wrap(w.inline(item.FirstChild()))
	}
	w.afterHeading = false
	return w.err
}

func (w *writer) codeBlock(n ast.Node) {
	w.startParagraph()
	w.line(".RS 4\n.nf")
	for i := range n.Lines().Len() {
		segment := n.Lines().At(i)
		line := escapeRoff(strings.TrimRight(string(segment.Value(w.source)), "\n"))
		if strings.HasPrefix(line, ".") {
			line = `\&` + line
		}
		w.line("%s", line)
	}
	w.line(".fi\n.RE")
}
