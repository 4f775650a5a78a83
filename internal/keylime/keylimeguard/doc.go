// SPDX-License-Identifier: Apache-2.0

// Package keylimeguard keeps the user keylime from becoming root through Keylime's configuration, which that
// user owns on many hosts.
//
// A Keylime agent starts as root, and obeys five settings before it drops its privileges. A pin is a variable
// in the Keylime agent's environment, which overrides such a setting. Keylime's containers stay root, so only
// root may be able to change their files. A controller from [FindService] applies both rules before each
// restart.
//
// Start with [Agent.CheckStart] in agent.go, and [CheckContainerFiles] in files.go.
package keylimeguard
