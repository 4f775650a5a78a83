// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"context"
	"fmt"
	"os/exec"
)

// ResourceManagerSocket accepts raw TPM commands, as /dev/tpmrm0 does. Each connection is a separate
// client of tpm2-abrmd.
const ResourceManagerSocket = "/opt/tpmrm/tpm"

// ResourceManagerTCTI is the TCTI string with which TSS programs reach tpm2-abrmd.
const ResourceManagerTCTI = "tabrmd:bus_type=system"

// copyAbrmdScript copies the test machine's tpm2-abrmd, its TCTI and any missing libraries into the
// root directory $0. It also copies tpm2_send, because the version in Debian 13 cannot read from a socket.
const copyAbrmdScript = `
files="/usr/sbin/tpm2-abrmd $(ls /usr/lib/*/libtss2-tcti-tabrmd.so.0)"
install -D /usr/bin/tpm2_send "$0/usr/local/libexec/tpm2_send"
for file in $files $(ldd $files /usr/bin/tpm2_send | awk '$2 == "=>" {print $3}') /etc/dbus-1/system.d/tpm2-abrmd.conf; do
	[ -e "$0$file" ] || install -D "$file" "$0$file"
done`

const abrmdUnit = `[Service]
Type=dbus
BusName=com.intel.tss2.Tabrmd
ExecStart=/usr/sbin/tpm2-abrmd --allow-root --tcti=swtpm:path=%s
`

// bridgeSocketUnit is the systemd socket unit for ResourceManagerSocket. The unit starts before
// omen-agent unseals keys, because a real TPM device would already exist at that point of the boot.
const bridgeSocketUnit = `[Unit]
DefaultDependencies=no
Before=` + UnsealService + `
[Socket]
ListenStream=` + ResourceManagerSocket + `
SocketMode=0600
Accept=yes
[Install]
WantedBy=sockets.target
`

const bridgeUnit = `[Unit]
Requires=tpm2-abrmd.service
After=tpm2-abrmd.service
CollectMode=inactive-or-failed
[Service]
ExecStart=/usr/local/libexec/tpm2_send --tcti=` + ResourceManagerTCTI + `
StandardInput=socket
StandardError=journal
`

// InstallResourceManager puts tpm2-abrmd in front of a software TPM, so that several programs can
// use the TPM at the same time. swtpm is the path of the TPM's socket inside the root.
func (r Root) InstallResourceManager(ctx context.Context, swtpm string) error {
	if output, err := exec.CommandContext(ctx, "sh", "-ec", copyAbrmdScript, string(r)).CombinedOutput(); err != nil {
		return fmt.Errorf("copy tpm2-abrmd: %w: %s: run make setup", err, output)
	}
	for name, text := range map[string]string{
		"tpm2-abrmd.service": fmt.Sprintf(abrmdUnit, swtpm),
		"tpmrm.socket":       bridgeSocketUnit,
		"tpmrm@.service":     bridgeUnit,
	} {
		if err := r.WriteFile("/etc/systemd/system/"+name, text); err != nil {
			return err
		}
	}
	return r.Chroot(ctx, "systemctl", "enable", "tpmrm.socket")
}
