// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"funlab.casa/omen/internal/testutil/listenerca"
)

// StartNewOpenBao starts OpenBao on h as people have it who are new to Omen: there is an
// administrator, and the plugin's package is installed.
func (n *World) StartNewOpenBao(ctx context.Context, h *Host) error {
	bao := &OpenBao{Host: h, network: n, adminPassword: rand.Text()}
	version, err := n.Tools.Version(ctx)
	if err != nil {
		return err
	}
	if _, err := bao.installPlugin(ctx, PluginName+"-"+version); err != nil {
		return err
	}
	if err := bao.writeFilesWithNewSeal(ctx, bao.baseConfig()+bao.adminGroup().render()); err != nil {
		return fmt.Errorf("install OpenBao: %w", err)
	}
	n.Watch(h, BaoLog)
	n.Bao = bao
	return bao.Start(ctx)
}

// An Operator is a person on the host of OpenBao who has typed bao login.
type Operator struct{ host *Host }

// OperatorHome is where the operator works, and has a .profile. VendorFile is there, and vouches
// for the TPMs of this world.
const (
	OperatorHome = "/var/lib/operator"
	VendorFile   = "vendor.pem"
)

const operatorProfile = "export HOME=" + OperatorHome + " BAO_ADDR=" + BaoAddress + " BAO_CACERT=" + BaoCAFile + "\n"

// NewOperator seats an operator, and installs omen.
func (n *World) NewOperator(ctx context.Context) (*Operator, error) {
	o := &Operator{host: n.Bao.Host}
	program, err := n.Tools.Program("omen")
	if err != nil {
		return nil, err
	}
	admin, err := n.Bao.Admin(ctx)
	if err != nil {
		return nil, err
	}
	_, err = o.host.Must(ctx, "install", "-m", "0755", program, "/usr/bin/omen")
	vendor := append(listenerca.CertificatePEM(n.VendorRoot().Raw), listenerca.CertificatePEM(n.VendorIssuer().Raw)...)
	return o, errors.Join(err, o.Write(".profile", operatorProfile), o.Write(".vault-token", admin.Token()), o.Write(VendorFile, string(vendor)))
}

// Write writes a file where the operator works.
func (o *Operator) Write(name, content string) error {
	return o.host.WriteFile(OperatorHome+"/"+name, []byte(content), 0o600)
}

// Types has a shell run a line there.
func (o *Operator) Types(ctx context.Context, command string) (Result, error) {
	return o.host.Run(ctx, "sh", "-c", "cd "+OperatorHome+" && . ./.profile && "+command)
}
