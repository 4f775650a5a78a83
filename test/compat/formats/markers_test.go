// SPDX-License-Identifier: Apache-2.0

package formats

import (
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// storedMarkers lists strings that a release has stored or hashed, and that later releases must
// recognize. Many read like prose, but they must not be reworded. The flag -update does not change
// this list.
var storedMarkers = []string{
	// In OpenBao: a comment in a policy, descriptions of mounts, and names of keys and policies.
	"# omen apply has this host join, and has not seen it serve yet\n",
	"Root CA of the hosts' certificates (omen)",
	"Signs the hosts' certificates (omen)",
	"Signs the certificates of Keylime's clients (omen)",
	"A trial of omen init, which takes it away again",
	"-trial", "omen-retired-", "omen-host-", "omen-operator", "omen-on-call", "omen-status",

	// In Keylime: the header of the drop-in file, and names of files and policies.
	"# Written by omen-agent at every installation; changes here are lost.\n",
	"50-omen.conf", "50-omen-uuid.conf", ".omen-dropin.new", "omen-kept-",

	// Inputs of hashes, TPM policies and key derivations.
	"omen attestation key 1", "omen successor root\x00", "omen PKCS#12 salts",
	"omen/1/quote/", "omen/1/certify/", "omen/1/boot-state", "omen/1/challenge\x00",

	// Files in the agent's state directory.
	"status.json", "tpm.json", "srk.pub", "announced.json", "retired-roots", "successor-roots", "successions", "system-store",
	"told-alarms", "keylime-alarms", "journal", "found", "doubts", "verified-names", "reactivated", "reload-failure", "verifier-restarted", "install.lock",
	"current", "current.new", "gen-", "refused-", ".omen-manifest", ".sealed", ".forms",

	// Files that "omen-agent join" writes.
	"joined", "document.json", "joining.json", "waiting.json", "before.toml", "homeless", "bare", ".join.lock",

	// Files in the directories of services, in the trust store, and on OpenBao's machine.
	".omen-next", ".omen-made", ".omen-found", ".omen-old", "new.", "old.", "none.", "omen-%x.crt",
	"/var/lib/omen/auto-unseal.json",
}

// crossProgramMessages are parts of error messages that one program prints and another matches. The two
// programs may be of different releases, so rewording both sides is not enough.
var crossProgramMessages = []struct {
	text     string
	literals int // minimum number of string literals that contain the message
}{
	{"another omen-agent is installing", 2}, // makes omen retry a renewal
	{"omen-agent: error: ", 4},              // omen extracts the cause from the output of ssh
	{"omen: refused: ", 2},                  // the agent and omen extract the rule
	// The omen command searches for " the fleet " to detect a held lock.
	{"has been changing the fleet ", 1},
	{"changed the fleet at ", 1},
	// The omen command of edc1b801 searches for "way_in=pending" if it cannot approve a TPM.
	{"has way_in=pending: ", 1},
}

func stringLiterals(s *source) []string {
	var literals []string
	s.inspect(func(node ast.Node) {
		if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
			literals = append(literals, constant.StringVal(constant.MakeFromLiteral(literal.Value, token.STRING, 0)))
		}
	})
	return literals
}

func TestStoredMarkers(t *testing.T) {
	literals := stringLiterals(loadSource(t))
	for _, marker := range storedMarkers {
		if !slices.Contains(literals, marker) {
			t.Errorf("no string literal equals %q, which existing installations have stored", marker)
		}
	}
}

func TestSharedMessages(t *testing.T) {
	literals := stringLiterals(loadSource(t))
	for _, message := range crossProgramMessages {
		count := 0
		for _, literal := range literals {
			if strings.Contains(literal, message.text) {
				count++
			}
		}
		if count < message.literals {
			t.Errorf("%d string literals contain %q, want at least %d: another program matches this text",
				count, message.text, message.literals)
		}
	}
}

// The linker silently ignores -X for a symbol that is not a string variable.
func TestLinkerSymbols(t *testing.T) {
	s := loadSource(t)
	for path, name := range map[string]string{"cmd/omen": "version", "cmd/omen-agent": "version", "plugin": "Version"} {
		p, ok := s.packages[module+path]
		if !ok {
			t.Errorf("package %s is gone, but builds set its %s with -X", path, name)
			continue
		}
		if v, ok := p.Scope().Lookup(name).(*types.Var); !ok || v.Type() != types.Typ[types.String] {
			t.Errorf("%s.%s is not a string variable, but builds set it with -X", path, name)
		}
	}
}
