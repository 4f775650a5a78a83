// SPDX-License-Identifier: Apache-2.0

package main

// Suggest implements clidoc.Suggester.
func (*cli) Suggest(command, word string) string {
	switch {
	case word == "--dry-run" && (command == "apply" || command == "plan"):
		return `"omen plan" shows what "omen apply" would do, and changes nothing`
	case word == "--dry-run" && command == "init":
		return "add --commands instead, which prints the changes and makes none"
	case word == "--dry-run" && command == "renew":
		return "to test a renewal, run this on the host: omen-agent renew --dry-run"
	case word == "--dry-run" && (command == "quarantine" || command == "remove" || command == "enable" || command == "replace-tpm"):
		return "leave out --dry-run and --yes. The command then shows its changes, and asks before it makes them"
	case command != "":
		return ""
	case word == "revoke":
		return "to block a host and revoke its certificates, run: omen quarantine HOST --revoke"
	case word == "unquarantine":
		return `"omen enable" ends a quarantine`
	case word == "ban", word == "unapprove", word == "disable":
		return `"omen quarantine" blocks a host, and "omen deny" bans a waiting machine`
	case word == "list", word == "ls":
		return "to list the hosts and their certificates, run: omen hosts"
	case word == "--dry-run":
		return "to see what would change, run: omen plan"
	}
	return ""
}
