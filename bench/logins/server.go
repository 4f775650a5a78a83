// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"crypto/x509"
	"errors"
	"os"

	"funlab.casa/omen/internal/testutil/baotest"
)

// Plugins holds the paths of the plugin binaries that the servers run.
type Plugins struct {
	TPM, Null  string
	TPMVersion string // version that the TPM plugin reports
}

// A server is an OpenBao cluster on which all of the compared auth methods are enabled.
type server struct {
	cluster *baotest.Cluster
	leader  *baotest.Node
	roots   *x509.CertPool
}

func startServer(ctx context.Context, nodes int, o Options) (*server, error) {
	c, err := baotest.Start(ctx, baotest.Config{Nodes: nodes, ParentDir: o.DataDir, LogLevel: "warn", Plugins: []baotest.Plugin{
		{Name: "tpm", Version: o.Plugins.TPMVersion, Binary: o.Plugins.TPM},
		{Name: "null", Version: "v0.1.0", Binary: o.Plugins.Null},
	}})
	if err != nil {
		return nil, err
	}
	s := &server{cluster: c, roots: x509.NewCertPool()}
	if err := s.enableAuthMethods(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return s, nil
}

func (s *server) enableAuthMethods(ctx context.Context) (err error) {
	ca, err := os.ReadFile(s.cluster.CAFile)
	if err != nil {
		return err
	}
	s.roots.AppendCertsFromPEM(ca)
	if s.leader, err = s.cluster.Leader(ctx); err != nil {
		return err
	}
	for _, method := range []string{"tpm", "null", "approle", "cert"} {
		if err := s.write(ctx, "sys/auth/"+method, map[string]any{"type": method}); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) write(ctx context.Context, path string, data map[string]any) error {
	_, err := s.leader.Write(ctx, path, data)
	return err
}

// Close stops the cluster.
func (s *server) Close() error { return s.cluster.Close() }
