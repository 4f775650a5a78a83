// SPDX-License-Identifier: Apache-2.0

package testnet

import "strings"

// LoginAsKeylimeCommand returns a shell command that logs in as the user keylime, whose only privilege is the
// TPM. The user gets a directory of its own in place of root's state, as a client of its own would have.
func (h *Host) LoginAsKeylimeCommand() string {
	socket := strings.TrimPrefix(h.TPMDevice(), "unix:")
	return `unshare --mount sh -ec '
mount -t tmpfs -o mode=755,uid=$(id -u keylime) none /var/lib/omen-agent
mount -t tmpfs -o mode=755,uid=$(id -u keylime) none /mnt
touch /mnt/tpm && mount --bind "$0" /mnt/tpm && chgrp tss /mnt/tpm && chmod 660 /mnt/tpm
sed "s|$0|/mnt/tpm|" "$1" >/mnt/agent.toml
exec setpriv --reuid=keylime --regid=tss --clear-groups omen-agent --config /mnt/agent.toml login' ` + socket + " " + AgentConfig
}
