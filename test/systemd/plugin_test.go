// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// The plugin's package name, the path of its .deb and .rpm without the extension, and its
// installation directory.
const (
	pluginPackage = "openbao-plugin-auth-tpm"
	pluginFile    = "/opt/omen/plugin"
	pluginDir     = "/usr/lib/openbao/plugins"
)

// TestPluginRemovalKeepsFiles checks that OpenBao can still start after the plugin's
// package is removed. OpenBao's configuration names the plugin directory, and a mount may still run
// the binary.
func TestPluginRemovalKeepsFiles(t *testing.T) {
	f := newFixture(t)
	t.Cleanup(func() { must.OK(f.t, os.RemoveAll("/usr/lib/openbao")) })
	for _, commands := range []string{
		"dpkg --install FILE.deb; dpkg --remove NAME; dpkg --purge NAME",
		"dpkg --install FILE.deb; dpkg --purge NAME",
		"dpkg --install FILE.deb; dpkg --install FILE.deb; dpkg --remove NAME; dpkg --install FILE.deb; dpkg --purge NAME",
		"rpm --install --nodeps FILE.rpm; rpm --upgrade --force --nodeps FILE.rpm; rpm --erase NAME",
	} {
		output := f.run("sh", "-ec", strings.NewReplacer("FILE", pluginFile, "NAME", pluginPackage).Replace(commands))
		programs, err := filepath.Glob(pluginDir + "/openbao*")
		if err != nil || len(programs) != 1 || !strings.Contains(output, programs[0]+" was kept") {
			t.Errorf("%s: left %v, %v\n%s", commands, programs, err, output)
		}
		for _, program := range programs {
			must.OK(f.t, os.Remove(program))
		}
	}
	f.run("sh", "-ec", "dpkg --install "+pluginFile+".deb; dpkg --remove "+pluginPackage+"; rm "+pluginDir+"/openbao*; dpkg --purge "+pluginPackage)
	if _, err := os.Stat(pluginDir); err != nil {
		t.Errorf("after purging without a binary: %v", err)
	}
}
