// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"os"
	"path/filepath"
)

// KeylimePushAgentService is the systemd unit of Keylime's push-mode agent.
const KeylimePushAgentService = "keylime_push_model_agent.service"

// PrepareRustAgents supplements [Root.InstallKeylime] with the files of a rust-keylime source
// installation, except for the two agent binaries. It configures both agents to reach the TPM
// through the resource manager from [Root.InstallResourceManager]. It does not enable any unit.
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
