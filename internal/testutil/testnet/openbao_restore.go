// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// RestoreOpenBao starts OpenBao on h from the saved state of another server. dir must contain that
// server's storage directory "data" and the files "seal.key" and "root-token". The listener gets a
// new certificate.
func (n *Network) RestoreOpenBao(ctx context.Context, h *Host, dir string) error {
	sealKey, err := os.ReadFile(filepath.Join(dir, "seal.key"))
	if err != nil {
		return err
	}
	token, err := os.ReadFile(filepath.Join(dir, "root-token"))
	if err != nil {
		return err
	}
	bao := &OpenBao{Host: h, network: n, token: strings.TrimSpace(string(token))}
	digest, err := bao.installPlugin(ctx, PluginName)
	if err != nil {
		return err
	}
	config, err := bao.config(ctx, digest, nil)
	if err != nil {
		return err
	}
	if err := bao.writeFiles(ctx, map[string][]byte{"seal.key": sealKey, "openbao.hcl": []byte(config)}); err != nil {
		return fmt.Errorf("install OpenBao: %w", err)
	}
	const storage = "/var/lib/openbao"
	if _, err := h.MustRun(ctx, "cp", "-r", filepath.Join(dir, "data")+"/.", storage); err != nil {
		return err
	}
	if _, err := h.MustRun(ctx, "chown", "-R", "openbao:openbao", storage); err != nil {
		return err
	}
	n.WatchLog(h, BaoLog)
	if err := bao.Start(ctx); err != nil {
		return err
	}
	n.Bao = bao
	return n.distributeRoots(ctx)
}
