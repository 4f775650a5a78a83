// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"os"
	"path/filepath"
)

// KeylimePushAgentService is the systemd unit of Keylime's push-mode agent.
const KeylimePushAgentService = "keylime_push_model_agent.service"

// PrepareRustAgents adds to [Root.InstallKeylime] the files that a source installation of
// rust-keylime has, except for the two agent binaries. Both agents use the TPM through
// [Root.InstallResourceManager]. No unit is enabled.
func (r Root) PrepareRustAgents() error {
	unit, err := keylimeFiles.ReadFile("keylime/" + KeylimePushAgentService)
	if err != nil {
		return err
	}
	if err := r.WriteFile("/usr/lib/systemd/system/"+KeylimePushAgentService, string(unit)); err != nil {
		return err
	}
	for _, name := range []string{KeylimeAgentService, KeylimePushAgentService} {
		if err := r.WriteFile("/etc/systemd/system/"+name+".d/tcti.conf", "[Service]\nEnvironment=TCTI="+ResourceManagerTCTI+"\n"); err != nil {
			return err
		}
	}
	return os.MkdirAll(filepath.Join(string(r), "usr/libexec/keylime"), 0o755)
}
