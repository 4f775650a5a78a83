// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// A Reference is a section of the manual that a message names.
type Reference struct {
	Title string
	Page  string // relative to the module's root
}

// referencePattern matches both forms: omen prints the page's path, but a host does not have the manual.
var referencePattern = regexp.MustCompile(`"([^"]+)" in (?:/usr/share/doc/omen/docs/|the manual \()([a-z/-]+\.md)`)

// FindReferences returns the sections that a message names.
func FindReferences(message string) (references []Reference) {
	for _, match := range referencePattern.FindAllStringSubmatch(message, -1) {
		references = append(references, Reference{Title: match[1], Page: "docs/" + match[2]})
	}
	return references
}

// Read returns the section's text. The title may omit the number and the backquotes of its heading.
func (r Reference) Read(module string) (string, error) {
	path := filepath.Join(module, r.Page)
	page, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	for _, heading := range regexp.MustCompile(`(?m)^#+ ((?:\d\. )?(.*))`).FindAllStringSubmatch(string(page), -1) {
		if Anchor(heading[2]) == Anchor(r.Title) {
			section, err := ReadPage(path + "#" + Anchor(heading[1]))
			return string(section), err
		}
	}
	return "", fmt.Errorf("%s has no section %q", r.Page, r.Title)
}
