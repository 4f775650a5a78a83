// SPDX-License-Identifier: Apache-2.0

package cluster_test

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// pluginVersions lists the initial version of the plugin, followed by the versions that tests
// upgrade to. All are built from this source tree.
var pluginVersions = []string{"v0.1.0", "v0.1.1", "v0.1.2"}

const pluginBinary = "openbao-plugin-auth-tpm"

var pluginBinaries = map[string]string{} // binary paths, keyed by version

func TestMain(m *testing.M) { os.Exit(runTests(m)) }

func runTests(m *testing.M) int {
	testenv.RequireForPackage(baotest.OpenBao())
	dir, err := os.MkdirTemp("", "omen-plugins-")
	if err == nil {
		defer func() { _ = os.RemoveAll(dir) }()
		err = buildPlugins(dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

func buildPlugins(dir string) error {
	for _, version := range pluginVersions {
		p, err := baotest.BuildPlugin(context.Background(), dir, version)
		if err != nil {
			return err
		}
		pluginBinaries[version] = p.Binary
	}
	return nil
}

func pluginForVersion(version string) baotest.Plugin {
	return baotest.Plugin{Name: "tpm", Version: version, Binary: pluginBinaries[version]}
}

// startCluster starts a cluster that is stopped when the test ends. If the test fails, it logs the
// end of each node's log.
func startCluster(t *testing.T, config baotest.Config) *baotest.Cluster {
	t.Helper()
	start := time.Now()
	c, err := baotest.Start(t.Context(), config)
	must.OK(t, err)
	t.Logf("cluster of %d after %s", len(c.Nodes), since(start))
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			if text, err := os.ReadFile(n.LogFile()); err == nil && t.Failed() {
				t.Logf("end of the log of %s:\n%s", n.Name, text[max(0, len(text)-4000):])
			}
		}
		must.OK(t, c.Close())
	})
	return c
}

func since(start time.Time) time.Duration { return time.Since(start).Round(time.Millisecond) }
