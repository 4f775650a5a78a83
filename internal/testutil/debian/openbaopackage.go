// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
)

const packageControl = `Package: openbao
Version: 0
Architecture: ` + runtime.GOARCH + `
Maintainer: Omen tests
Depends: openssl
Description: stand-in for OpenBao's own package
`

// packagePostinst creates what OpenBao's package creates: a user, an empty data directory, and a
// self-signed certificate without subject alternative names. It neither enables nor starts the
// unit.
const packagePostinst = `#!/bin/sh
set -e
useradd -r -U -s /bin/false openbao
install -d /opt/openbao/data
install -d -m 0700 /opt/openbao/tls
tls=/opt/openbao/tls/tls
openssl req -x509 -newkey rsa:4096 -nodes -days 1095 -subj /O=OpenBao/CN=OpenBao -keyout $tls.key -out $tls.crt 2>/dev/null
chmod 0600 $tls.key $tls.crt
chown -R openbao: /opt/openbao /etc/openbao
systemctl daemon-reload
`

// packageUnit keeps the sandbox settings of OpenBao's unit that can affect a plugin.
const packageUnit = `[Service]
Type=notify
User=openbao
ExecStart=/usr/bin/bao server -config=/etc/openbao/openbao.hcl
ExecReload=kill -HUP $MAINPID
KillSignal=SIGINT
CapabilityBoundingSet=CAP_SYSLOG
NoNewPrivileges=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectHome=read-only
ProtectSystem=full
[Install]
WantedBy=multi-user.target
`

// packageConfig has neither api_addr nor plugin_directory, like the packaged configuration.
const packageConfig = `storage "file" { path = "/opt/openbao/data" }
listener "tcp" {
  address       = "0.0.0.0:8200"
  tls_cert_file = "/opt/openbao/tls/tls.crt"
  tls_key_file  = "/opt/openbao/tls/tls.key"
}
`

// BuildOpenBaoPackage builds an imitation of OpenBao's Debian package around the binary bao, in the
// empty directory dir, and returns the package's path. The package is modeled on .release/linux in
// OpenBao 2.6.2. Debian itself does not package OpenBao.
func BuildOpenBaoPackage(ctx context.Context, bao, dir string) (string, error) {
	tree := filepath.Join(dir, "tree")
	for name, text := range map[string]string{
		"DEBIAN/control":                         packageControl,
		"DEBIAN/postinst":                        packagePostinst,
		"etc/openbao/openbao.hcl":                packageConfig,
		"usr/lib/systemd/system/openbao.service": packageUnit,
	} {
		if err := Root(tree).WriteFile(name, text); err != nil {
			return "", err
		}
	}
	deb := filepath.Join(dir, "openbao.deb")
	for _, argv := range [][]string{
		{"chmod", "0755", filepath.Join(tree, "DEBIAN/postinst")},
		{"install", "-D", bao, filepath.Join(tree, "usr/bin/bao")},
		{"dpkg-deb", "-Znone", "--build", tree, deb},
	} {
		if output, err := exec.CommandContext(ctx, argv[0], argv[1:]...).CombinedOutput(); err != nil {
			return "", fmt.Errorf("%s: %w: %s", argv[0], err, output)
		}
	}
	return deb, os.RemoveAll(tree)
}
