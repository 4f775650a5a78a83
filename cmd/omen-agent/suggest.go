// SPDX-License-Identifier: Apache-2.0

package main

// Suggest implements clidoc.Suggester.
func (*cli) Suggest(command, word string) string {
	switch {
	case word == "--dry-run":
		return "only a renewal has a dry run: omen-agent renew --dry-run"
	case command != "":
		return ""
	case word == "revoke":
		return "only an operator can revoke certificates, with: omen quarantine HOST --revoke"
	case word == "install", word == "reinstall":
		return `"omen-agent join" installs the first certificates, and "omen-agent renew" replaces them`
	case word == "list", word == "ls":
		return "to list this host's certificates, run: omen-agent status"
	}
	return ""
}
