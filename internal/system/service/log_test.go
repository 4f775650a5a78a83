// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestRecentLogReadsFileTail(t *testing.T) {
	dir := t.TempDir()
	log, link := filepath.Join(dir, "log"), filepath.Join(dir, "link")
	must.OK(t, os.WriteFile(log, []byte(strings.Repeat("x", 2*recentLogBytes)+"end"), 0o600))
	must.OK(t, os.Symlink(log, link))
	read := func(path string) (string, error) {
		return RecentLog(t.Context(), &Process{spec: Spec{Root: "/", Log: path}})
	}
	if text, err := read(log); err != nil || len(text) != recentLogBytes || !strings.HasSuffix(text, "end") {
		t.Errorf("%d bytes, %v", len(text), err)
	}
	for _, path := range []string{link, dir} {
		if _, err := read(path); err == nil {
			t.Errorf("%s was accepted", path)
		}
	}
	if _, err := read(""); !errors.Is(err, ErrNoLog) {
		t.Errorf("without a log: %v", err)
	}
}

func TestObservableRequiresUnitOrPIDFile(t *testing.T) {
	if Observable(&ReloadOnly{}) || Observable(Untouched{}) {
		t.Error("a controller whose Alive always succeeds is observable")
	}
	if !Observable(&ReloadOnly{spec: Spec{PIDFile: "/run/web.pid", Program: "web"}}) || !Observable(&Process{}) {
		t.Error("a controller that checks a process is not observable")
	}
}
