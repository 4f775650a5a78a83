// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"funlab.casa/omen/internal/testutil/testnet"
)

// loginAsKeylime logs in as a user whose only privilege is the TPM. The user gets a directory of its own in
// place of root's state, as a client of its own would have.
func (h *host) loginAsKeylime(code int) string {
	h.f.Helper()
	return h.run(code, `unshare --mount sh -ec '
mount -t tmpfs -o mode=755,uid=$(id -u keylime) none /var/lib/omen-agent
mount -t tmpfs -o mode=755,uid=$(id -u keylime) none /mnt
touch /mnt/tpm && mount --bind "$0" /mnt/tpm && chgrp tss /mnt/tpm && chmod 660 /mnt/tpm
sed "s|$0|/mnt/tpm|" "$1" >/mnt/agent.toml
exec setpriv --reuid=keylime --regid=tss --clear-groups omen-agent --config /mnt/agent.toml login' `+h.TPM.Socket()+" "+testnet.AgentConfig)
}

func (h *host) wantOnlyRootAdmitted() {
	h.f.Helper()
	h.f.wantContains(h.loginAsKeylime(exitRefused), "refused: login-key")
	h.run(0, "omen-agent login")
}

func testLoginKey(f *fixture, lvl level) {
	f.initialize()
	h := f.newHost()
	f.apply(lvl.fleetWith(h, "login_key", "true", "false"))
	h.wantOnlyRootAdmitted()

	f.apply(lvl.fleetWith(h, "login_key", "false", "true"), "--no-ssh")
	h.loginAsKeylime(0)
}
