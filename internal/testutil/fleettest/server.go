// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/testenv"
)

// pluginVersion is the version that the plugin is built with.
const pluginVersion = "v0.2.0"

// A Server is an OpenBao server that several tests share.
type Server struct {
	cluster *baotest.Cluster
	vendor  *attacker.Vendor // issues the EK certificates of all hosts
	plugin  baotest.Plugin
	dir     string
}

// Main starts a server, stores it in *server, runs the package's tests and returns their exit code.
// Call it from TestMain. Without OpenBao, *server stays nil, and [Server.NewFleet] skips its test.
func Main(m *testing.M, server **Server) int {
	if testenv.SkipReason(baotest.OpenBao()) != "" {
		return m.Run()
	}
	s, err := Start(context.Background())
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	*server = s
	code := m.Run()
	if err := s.Close(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// Start builds the plugin and starts a single OpenBao node with it.
func Start(ctx context.Context) (s *Server, err error) {
	s = new(Server)
	if s.vendor, err = attacker.NewVendor(attacker.P256); err != nil {
		return nil, err
	}
	if s.dir, err = os.MkdirTemp("", "omen-fleet-"); err != nil {
		return nil, err
	}
	s.plugin, err = baotest.BuildPlugin(ctx, s.dir, pluginVersion)
	if err != nil {
		removeErr := os.RemoveAll(s.dir)
		return nil, errors.Join(err, removeErr)
	}
	s.cluster, err = baotest.Start(ctx, baotest.Config{Nodes: 1, RaftMultiplier: 2, Plugins: []baotest.Plugin{s.plugin}})
	if err != nil {
		removeErr := os.RemoveAll(s.dir)
		return nil, errors.Join(err, removeErr)
	}
	return s, nil
}

// Close stops the server and removes its files.
func (s *Server) Close() error {
	closeErr := s.cluster.Close()
	removeErr := os.RemoveAll(s.dir)
	return errors.Join(closeErr, removeErr)
}

func (s *Server) vendorPEM() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.vendor.Certificate.Raw}))
}
