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

	// SourcePath is the path of the Markdown file in the source tree. Relative links are resolved
	// against it.
	SourcePath string
	// ManPages maps the path of a Markdown file to the manual page that is generated from it, such
	// as "agent.toml(5)". A link to such a file refers to that manual page.
	ManPages map[string]string
}

// ToManPage converts Markdown source to roff with the macros of man(7).
func ToManPage(source []byte, header Header) ([]byte, error) {
	w := writer{source: source, header: header}
	w.line(`.TH %s %d %s %q`, escapeRoff(strings.ToUpper(header.Name)), header.Section, header.Date.UTC().Format(time.DateOnly), header.Version)
	w.line(".SH NAME\n%s \\- %s", escapeRoff(header.Name), escapeRoff(header.Summary))
	w.line(".SH DESCRIPTION")
	w.afterHeading = true
	document := goldmark.New(goldmark.WithExtensions(extension.Table)).Parser().Parse(text.NewReader(source))
	w.blocks(document.FirstChild())
	if w.err != nil {
		return nil, w.err
	}
	w.line(".SH SEE ALSO")
	for n, page := range header.SeeAlso {
		name, section, _ := strings.Cut(strings.TrimSuffix(page, ")"), "(")
		w.line(".BR %s (%s)%s", escapeRoff(name), section, strings.Repeat(",", min(1, len(header.SeeAlso)-1-n)))
	}
	if w.hasSourceLinks {
		w.line(".PP\nPaths that end in .md refer to the manual, which the package omen installs in /usr/share/doc/omen.")
	}
	return []byte(w.out.String()), nil
}

type writer struct {
	source         []byte
	header         Header
	out            strings.Builder
	afterHeading   bool // the next paragraph follows a heading and needs no .PP
	hasSourceLinks bool // a link to a file in the source tree has been written
	err            error
}

func (w *writer) line(format string, args ...any) { fmt.Fprintf(&w.out, format+"\n", args...) }

func (w *writer) unsupported(node ast.Node) {
	w.err = fmt.Errorf("cannot convert a Markdown %s to a manual page", node.Kind())
}

// blocks writes first and all its later siblings.
func (w *writer) blocks(first ast.Node) {
	for node := first; node != nil; node = node.NextSibling() {
		if !w.isOmitted(node) {
			w.block(node)
		}
	}
}

// isOmitted reports whether node is an HTML comment or a Mermaid diagram.
func (w *writer) isOmitted(node ast.Node) bool {
	switch n := node.(type) {
	case *ast.HTMLBlock:
		return n.HTMLBlockType == ast.HTMLBlockType2
	case *ast.FencedCodeBlock:
		return string(n.Language(w.source)) == "mermaid"
	}
	return false
}

// block writes a heading, paragraph, list, quotation, table or code block.
func (w *writer) block(node ast.Node) {
	switch n := node.(type) {
	case *ast.Heading:
		w.heading(n)
		return
	case *ast.Paragraph, *ast.TextBlock:
		w.startParagraph()
		w.wrap(alertLabels.Replace(w.inline(n)))
	case *ast.List:
		w.list(n)
	case *ast.Blockquote:
		w.indented(4, n.FirstChild())
	case *ast.FencedCodeBlock, *ast.CodeBlock:
		w.codeBlock(n)
	case *table.Table:
		w.table(n)
	default:
		w.unsupported(node)
	}
	w.afterHeading = false
}

// alertLabels converts the markers with which GitHub highlights a quotation.
var alertLabels = strings.NewReplacer(
	"[!NOTE]", `\fBNote:\fR`, "[!TIP]", `\fBTip:\fR`, "[!IMPORTANT]", `\fBImportant:\fR`, "[!WARNING]", `\fBWarning:\fR`, "[!CAUTION]", `\fBCaution:\fR`,
)

// indented writes first and all its later siblings, indented by width characters.
func (w *writer) indented(width int, first ast.Node) {
	w.line(".RS %d", width)
	w.afterHeading = false
	w.blocks(first)
	w.line(".RE")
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

// list writes a bulleted or numbered list. An item may contain further paragraphs, code blocks and
// lists.
func (w *writer) list(n *ast.List) {
	number := n.Start
	for item := n.FirstChild(); item != nil; item = item.NextSibling() {
		marker, width := `\(bu`, 2
		if n.IsOrdered() {
			marker, width = fmt.Sprintf("%d.", number), 4
			number++
		}
		w.line(".IP %s %d", marker, width)
		rest := item.FirstChild()
		if rest != nil && (rest.Kind() == ast.KindParagraph || rest.Kind() == ast.KindTextBlock) {
			w.wrap(w.inline(rest))
			rest = rest.NextSibling()
		}
		if rest != nil {
			w.indented(width, rest)
		}
	}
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
