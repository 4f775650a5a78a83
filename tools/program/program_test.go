// SPDX-License-Identifier: Apache-2.0

package program

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// TestSourceDate checks that the date is that of the last commit unless an epoch is given.
func TestSourceDate(t *testing.T) {
	const committed = "2026-12-26T10:00:00Z"
	clone := t.TempDir()
	commit := exec.Command("sh", "-ec", "git init -q; git -c user.name=test -c user.email=test@example.test commit -q --allow-empty -m test")
	commit.Dir = clone
	commit.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + clone, "GIT_COMMITTER_DATE=" + committed}
	if output, err := commit.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	fromEpoch, err := SourceDate(t.Context(), clone, "86400")
	if err != nil || fromEpoch.Format(time.RFC3339) != "1970-01-02T00:00:00Z" {
		t.Errorf("given: %v, %v", fromEpoch, err)
	}
	fromCommit, err := SourceDate(t.Context(), clone, "")
	if err != nil || fromCommit.Format(time.RFC3339) != committed {
		t.Errorf("last commit: %v, %v", fromCommit, err)
	}
	if _, err := SourceDate(t.Context(), t.TempDir(), ""); err == nil || !strings.Contains(err.Error(), "SOURCE_DATE_EPOCH") {
		t.Errorf("no clone: %v", err)
	}
}

func TestModuleWithoutLicenseIsRejected(t *testing.T) {
	if err := appendLicenses(new(bytes.Buffer), "example.org/none v1.0.0", t.TempDir()); err == nil {
		t.Error("a module without a license was accepted")
	}
}

// TestPackageURL checks that URLs are lowercased and escaped as the purl type golang requires.
func TestPackageURL(t *testing.T) {
	for want, module := range map[string][2]string{
		"pkg:golang/github.com/burntsushi/toml@v1.6.0":             {"github.com/BurntSushi/toml", "v1.6.0"},
		"pkg:golang/github.com/x/y@v1.0.0%2Bincompatible":          {"github.com/x/y", "v1.0.0+incompatible"},
		"pkg:golang/golang.org/x/sys@v0.0.0-20260101000000-abcdef": {"golang.org/x/sys", "v0.0.0-20260101000000-abcdef"},
	} {
		if got := packageURL(module[0], module[1]); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
