// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"os"
	"path/filepath"

	"funlab.casa/omen/tools/markdown"
	"funlab.casa/omen/tools/program"
)

// The documents that become manual pages. Tests check them against the code.
const (
	agentConfigDoc     = "docs/reference/agent-toml.md"
	fleetConfigDoc     = "docs/reference/fleet-toml.md"
	setupDoc           = "docs/reference/omen-setup.md"
	troubleshootingDoc = "docs/troubleshooting.md"
)

// manPagesByDoc maps documents to the manual pages with the same content.
var manPagesByDoc = map[string]string{
	agentConfigDoc: "agent.toml(5)", fleetConfigDoc: "fleet.toml(5)", troubleshootingDoc: "omen-agent(7)", setupDoc: "omen-setup(1)",
	"docs/reference/commands-omen.md": "omen(1)", "docs/reference/commands-omen-agent.md": "omen-agent(1)",
}

// agentConfigManPage renders agent.toml(5).
func (b builder) agentConfigManPage() ([]byte, error) {
	return b.renderManPage(program.Agent, markdown.Header{
		SourcePath: agentConfigDoc, Name: "agent.toml", Section: 5, Summary: "configuration file of omen-agent",
		SeeAlso: []string{"omen-agent(1)", "fleet.toml(5)", "systemd.unit(5)", "omen-agent(7)"},
	})
}

// fleetConfigManPage renders fleet.toml(5).
func (b builder) fleetConfigManPage() ([]byte, error) {
	return b.renderManPage(program.Operator, markdown.Header{
		SourcePath: fleetConfigDoc, Name: "fleet.toml", Section: 5, Summary: "the hosts and certificates that omen manages",
		SeeAlso: []string{"omen(1)", "agent.toml(5)"},
	})
}

// setupManPage renders omen-setup(1).
func (b builder) setupManPage() ([]byte, error) {
	return b.renderManPage(program.Operator, markdown.Header{
		SourcePath: setupDoc, Name: "omen-setup", Section: 1, Summary: "install, protect, update and restore OpenBao and Keylime",
		SeeAlso: []string{"omen(1)", "fleet.toml(5)"},
	})
}

// troubleshootingManPage renders omen-agent(7), which the agent's hints refer to.
func (b builder) troubleshootingManPage() ([]byte, error) {
	return b.renderManPage(program.Agent, markdown.Header{
		SourcePath: troubleshootingDoc, Name: "omen-agent", Section: 7, Summary: "troubleshoot hosts that run omen-agent",
		SeeAlso: []string{"omen-agent(1)", "agent.toml(5)"},
	})
}

// renderManPage converts the document in header.SourcePath to a manual page of the named package.
func (b builder) renderManPage(packageName string, header markdown.Header) ([]byte, error) {
	text, err := os.ReadFile(filepath.Join(b.SourceDir, header.SourcePath))
	if err != nil {
		return nil, err
	}
	header.Date = b.Date
	header.Version = packageName + " " + b.Version
	header.ManPages = manPagesByDoc
	page, err := markdown.ToManPage(text, header)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", header.SourcePath, err)
	}
	return page, nil
}
