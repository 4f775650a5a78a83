// SPDX-License-Identifier: Apache-2.0

// Package remote has machines do what omen apply wants of them: by the operator's own ssh, or
// here where a host is this machine.
//
// It only connects to machines that are in the operator's known_hosts, and never asks
// for a password. What runs there is omen-agent, and a script of this package that installs
// it; names out of a fleet file reach a shell as quoted words alone.
package remote
