// SPDX-License-Identifier: Apache-2.0

// Package remote runs omen-agent on hosts on behalf of "omen apply". It uses the operator's own ssh
// command and configuration, or runs commands directly if the host is the local machine. Start with
// [Client] in remote.go; command.go builds the ssh command line, and connection.go shares a login.
//
// The package connects only to hosts in the operator's known_hosts, and never prompts for a
// password. On a host it runs omen-agent and the fixed shell scripts of this package, such as the
// one that installs omen-agent. Values from the fleet file reach a shell only as quoted arguments.
package remote
