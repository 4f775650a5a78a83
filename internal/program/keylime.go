// SPDX-License-Identifier: Apache-2.0

package program

import (
	"regexp"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/remedy"
)

// AgentVersionPattern matches the versions of Keylime's agent that a join command can carry.
// It has no character that a shell expands.
const AgentVersionPattern = `^v?[0-9]{1,6}\.[0-9]{1,6}\.[0-9]{1,6}([+.-][0-9A-Za-z.+-]{1,40})?$`

var agentVersion = regexp.MustCompile(AgentVersionPattern)

// CheckAgentVersion returns an error unless version names a Keylime agent that can use Omen's keys.
func CheckAgentVersion(version string) error {
	if !agentVersion.MatchString(version) {
		return remedy.Errorf(`give the version of rust-keylime, such as "0.2.9"`, "invalid agent_version %q", version)
	}
	usesEC, err := keylime.UsesEC(version)
	if err != nil {
		return err
	}
	if !usesEC {
		return remedy.Errorf("install rust-keylime 0.2.9 or later", "agent_version %s is too old to attest with an EC key", version)
	}
	return nil
}
