// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"

	"funlab.casa/omen/tools/markdown"
)

// configManPage renders agent.toml(5) from docs/configuration.md.
func (b builder) configManPage() ([]byte, error) {
	return b.renderManPage("configuration", markdown.Header{
		Name: "agent.toml", Section: 5, Summary: "configuration of omen-agent", SeeAlso: []string{"omen-agent(1)", "systemd.unit(5)"},
	})
}

// operateManPage renders omen-agent(7), which the agent's hints refer to, from docs/operate.md.
func (b builder) operateManPage() ([]byte, error) {
	return b.renderManPage("operate", markdown.Header{
		Name: "omen-agent", Section: 7, Summary: "operate hosts with omen-agent", SeeAlso: []string{"omen-agent(1)", "agent.toml(5)"},
	})
}

// renderManPage converts docs/<name>.md to a manual page. Tests check those documents against the
// code.
func (b builder) renderManPage(name string, header markdown.Header) ([]byte, error) {
	text, err := os.ReadFile(filepath.Join(b.SourceDir, "docs", name+".md"))
	if err != nil {
		return nil, err
	}
	header.Date = b.Date
	header.Version = "omen-agent " + b.Version
	return markdown.ToManPage(text, header)
}
