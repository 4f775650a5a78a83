// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/testutil/must"
)

func TestDetachFindsSetThatLostItsRecord(t *testing.T) {
	dir := t.TempDir()
	anchor := filepath.Join(dir, "root.pem")
	root, _, err := newRootAndLeaf()
	must.OK(t, err)
	must.OK(t, os.WriteFile(anchor, root, 0o600))
	// The file lacks [openbao], which must not hide the certificates.
	text := fmt.Sprintf("[pki]\nanchor = %q\n", anchor)
	for _, name := range []string{"recorded", "lost", "new"} {
		text += fmt.Sprintf("[[certificate]]\nname = %q\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"%[1]s.test\"\nfiles.directory = \"/srv/%[1]s\"\n", name)
	}
	configPath := filepath.Join(dir, "agent.toml")
	must.OK(t, os.WriteFile(configPath, []byte(text), 0o600))
	for _, name := range []string{"recorded", "lost"} {
		must.OK(t, os.MkdirAll(filepath.Join(dir, name, generation.CurrentName), 0o700))
	}

	recorded := install.Set{Name: "recorded", Folder: "/srv/earlier"}
	want := []install.Set{recorded, {Name: "lost", Folder: "/srv/lost"}}
	if got := addUnrecordedSets([]install.Set{recorded}, configPath, dir); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if got := addUnrecordedSets([]install.Set{recorded}, filepath.Join(dir, "deleted.toml"), dir); !slices.Equal(got, want[:1]) {
		t.Errorf("without agent.toml, got %v", got)
	}
}
