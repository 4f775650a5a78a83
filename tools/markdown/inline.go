// SPDX-License-Identifier: Apache-2.0

package markdown

import (
	"bytes"
	"path"
	"strings"

	"github.com/yuin/goldmark/ast"
)

// inline renders the inline children of node as a single line of roff.
func (w *writer) inline(node ast.Node) string {
	var out strings.Builder
	for child := node.FirstChild(); child != nil; child = child.NextSibling() {
		switch n := child.(type) {
		case *ast.Text:
			out.WriteString(escapeRoff(unescapeMarkdown(string(n.Segment.Value(w.source)))))
			if n.SoftLineBreak() || n.HardLineBreak() {
				out.WriteString(" ")
			}
		case *ast.String:
			out.WriteString(escapeRoff(string(n.Value)))
		case *ast.CodeSpan:
			out.WriteString(`\fB` + w.codeSpan(n) + `\fR`)
		case *ast.Emphasis:
			font := `\fI`
			if n.Level == 2 {
				font = `\fB`
			}
			out.WriteString(font + w.inline(n) + `\fR`)
		case *ast.Link:
			out.WriteString(w.link(n))
		case *ast.AutoLink:
			out.WriteString(escapeRoff(string(n.URL(w.source))))
		case *ast.RawHTML:
			if !bytes.HasPrefix(n.Segments.Value(w.source), []byte("<!--")) {
				w.unsupported(n)
			}
		default:
			w.unsupported(child)
		}
	}
	return out.String()
}

// link renders the text of a link, followed by its target in parentheses. A link within the page
// needs no target.
func (w *writer) link(n *ast.Link) string {
	label := w.inline(n)
	target := string(n.Destination)
	if !strings.Contains(target, "://") {
		file, _, _ := strings.Cut(target, "#")
		if file == "" {
			return label
		}
		target = path.Join(path.Dir(w.header.SourcePath), file)
		if page, ok := w.header.ManPages[target]; ok {
			return label + " (see " + escapeRoff(page) + ")"
		}
		w.hasSourceLinks = true
	}
	return label + ` (\%` + escapeRoff(target) + ")" // \% keeps roff from hyphenating the target
}

func (w *writer) codeSpan(n *ast.CodeSpan) string {
	var out strings.Builder
	for child := n.FirstChild(); child != nil; child = child.NextSibling() {
		if part, ok := child.(*ast.Text); ok {
			out.WriteString(escapeRoff(string(part.Segment.Value(w.source))))
		}
	}
	return out.String()
}

// unescapeMarkdown removes Markdown's backslash escapes.
func unescapeMarkdown(s string) string {
	return strings.NewReplacer(`\|`, "|", `\*`, "*", `\_`, "_", `\<`, "<", `\[`, "[", `\]`, "]", "\\`", "`").Replace(s)
}

// maxLineLength is the length in bytes at which wrap breaks lines.
const maxLineLength = 78

// wrap writes s with lines wrapped at maxLineLength.
func (w *writer) wrap(s string) {
	line := ""
	for word := range strings.FieldsSeq(s) {
		if line != "" && len(line)+1+len(word) > maxLineLength {
			w.textLine(line)
			line = ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	w.textLine(line)
}

func (w *writer) textLine(line string) {
	if strings.HasPrefix(line, ".") {
		line = `\&` + line
	}
	w.line("%s", line)
}

// escapeRoff escapes the characters that roff would interpret or replace.
func escapeRoff(s string) string {
	return strings.NewReplacer(`\`, `\e`, "-", `\-`, "`", `\(ga`, "'", `\(aq`, "^", `\(ha`, "~", `\(ti`, "…", "...").Replace(s)
}
