// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/rand"
	"fmt"

	"funlab.casa/omen/internal/testutil/listenerca"
)

// StartFreshOpenBao starts an OpenBao on h that is not yet set up for Omen. Only an administrator
// exists, and the plugin binary is installed where its package would put it.
func (n *Network) StartFreshOpenBao(ctx context.Context, h *Host) error {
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
	n.WatchLog(h, BaoLog)
	n.Bao = bao
	return bao.Start(ctx)
}

// An Operator is a shell user on OpenBao's host who has run "bao login".
type Operator struct{ host *Host }

// OperatorHome is the operator's working directory, which contains a .profile. VendorFile is a file
// in that directory with the CA certificates of the TPM vendor.
const (
	OperatorHome = "/var/lib/operator"
	VendorFile   = "vendor.pem"
)

const operatorProfile = "export HOME=" + OperatorHome + " BAO_ADDR=" + BaoAddress + " BAO_CACERT=" + BaoCAFile + "\n"

// NewOperator installs omen on OpenBao's host, and creates the operator's home directory with the
// administrator's token.
func (n *Network) NewOperator(ctx context.Context) (*Operator, error) {
	o := &Operator{host: n.Bao.Host}
	program, err := n.Tools.Program("omen")
	if err != nil {
		return nil, err
	}
	admin, err := n.Bao.AdminClient(ctx)
	if err != nil {
		return nil, err
	}
	_, err = o.host.MustRun(ctx, "install", "-m", "0755", program, "/usr/bin/omen")
	if err != nil {
		return nil, err
	}
	vendor := append(listenerca.CertificatePEM(n.VendorRoot().Raw), listenerca.CertificatePEM(n.VendorIssuer().Raw)...)
	if err := o.WriteFile(".profile", operatorProfile); err != nil {
		return nil, err
	}
	if err := o.WriteFile(".vault-token", admin.Token()); err != nil {
		return nil, err
	}
	return o, o.WriteFile(VendorFile, string(vendor))
}

// WriteFile writes a file in [OperatorHome].
func (o *Operator) WriteFile(name, content string) error {
	return o.host.WriteFile(OperatorHome+"/"+name, []byte(content), 0o600)
}

// Run runs a shell command in [OperatorHome], with the operator's environment.
func (o *Operator) Run(ctx context.Context, command string) (Result, error) {
	return o.host.Run(ctx, "sh", "-c", "cd "+OperatorHome+" && . ./.profile && "+command)
}
