// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"

	"funlab.casa/omen/tools/markdown"
)

// configManPage is the page of agent.toml in section 5.
func (b builder) configManPage() ([]byte, error) {
	return b.renderManPage("configuration", markdown.Title{
		Name: "agent.toml", Section: 5, Summary: "configuration of omen-agent", SeeAlso: []string{"omen-agent(1)", "systemd.unit(5)"},
	})
}

// operateManPage is the page that hints lead to, in section 7.
func (b builder) operateManPage() ([]byte, error) {
	return b.renderManPage("operate", markdown.Title{
		Name: "omen-agent", Section: 7, Summary: "operate hosts with omen-agent", SeeAlso: []string{"omen-agent(1)", "agent.toml(5)"},
	})
}

// renderManPage is a page of docs/, whose words tests hold against the code, as a manual page.
func (b builder) renderManPage(name string, header markdown.Title) ([]byte, error) {
	text, err := os.ReadFile(filepath.Join(b.Source, "docs", name+".md"))
	if err != nil {
		return nil, err
	}
	header.Date, header.Version = b.Date, "omen-agent "+b.Version
	return markdown.Manual(text, header)
}
