// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/tpm"
)

// A fixture is a manager with one secret, "wifi", whose key "psk" has the value "old". It also
// implements Agent and TPM, so that a test can make them fail. The tests of package agent use swtpm.
type fixture struct {
	*Manager
	t      *testing.T
	secret *config.Secret
	state  State
	seals  int
	tpmErr error

	mountUUID string            // of kv/; if it is empty, OpenBao cannot identify the mount
	otherPath string            // a part of the path that has no versions, whatever the response for the other path is
	metadata  map[string]string // of the next login
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	root := must.Get(os.MkdirTemp("/dev/shm", "omen-secrets-"))(t)
	t.Cleanup(func() { os.RemoveAll(root) })
	c := &config.Config{Secrets: []config.Secret{{Name: "wifi", KeyMode: "0600", Service: config.SecretService{Action: config.ActionNone}}}}
	f := &fixture{t: t, secret: &c.Secrets[0]}
	f.Manager = &Manager{Agent: f, Config: c, Root: root, StateDir: root + "/state", Now: time.Now, Log: slog.New(slog.DiscardHandler)}
	must.OK(t, os.Mkdir(root+"/run", 0o755))
	must.OK(t, os.MkdirAll(f.copiesDir(), 0o700))
	must.OK(t, f.store("old"))
	f.seals = 0
	f.secret.Service.Action = config.ActionRestart
	return f
}

func (f *fixture) LoadState() State { return f.state }

func (f *fixture) UpdateState(update func(*State)) { update(&f.state) }

func (f *fixture) DescribeFailure(err error) *step.Failure {
	if err == nil {
		return nil
	}
	return &step.Failure{Message: err.Error()}
}

func (f *fixture) LockTPM(context.Context) (func(), error) { return func() {}, f.tpmErr }

func (f *fixture) Seal(_ context.Context, key []byte) (tpm.Blob, tpm.SealPolicy, error) {
	f.seals++
	return tpm.Blob{Private: slices.Clone(key)}, tpm.SealPolicy{}, f.tpmErr
}

func (f *fixture) Unseal(_ context.Context, blob tpm.Blob, _ tpm.SealPolicy) ([]byte, error) {
	return slices.Clone(blob.Private), f.tpmErr
}

func (f *fixture) store(psk string) error {
	values := must.Get(bao.NewValues(map[string]any{"psk": psk}))(f.t)
	return f.newWriter(Login{TPM: f}).store(f.t.Context(), f.secret, values)
}

func (f *fixture) file(key string) string { return filepath.Join(f.Root, f.secret.Dir(), key) }

// value returns the delivered value, or "" if there is none.
func (f *fixture) value() string {
	text, _ := os.ReadFile(f.file("psk"))
	return string(text)
}

func (f *fixture) setProgress(p deliveryProgress) {
	must.OK(f.t, f.updateProgress("wifi", func(stored *deliveryProgress) { *stored = p }))
}

// pending returns the kind of change that the service has not picked up: "", "access" or "content".
func (f *fixture) pending() string {
	p, _, _ := f.readProgress("wifi")
	switch {
	case p.PendingSince == 0:
		return ""
	case p.AccessOnly:
		return "access"
	}
	return "content"
}

// changes lists the steps that prepare a test case.
type changes []func(*fixture)

func (c changes) newFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	for _, change := range c {
		change(f)
	}
	return f
}

func reboot(f *fixture)          { must.OK(f.t, os.RemoveAll(filepath.Join(f.Root, config.SecretsDir))) }
func editFile(f *fixture)        { writeFile(f.t, f.file("psk"), "edited") }
func deleteFile(f *fixture)      { must.OK(f.t, os.Remove(f.file("psk"))) }
func deleteCopy(f *fixture)      { must.OK(f.t, os.Remove(f.copyPath("wifi"))) }
func damageCopy(f *fixture)      { writeFile(f.t, f.copyPath("wifi"), "{") }
func deleteProgress(f *fixture)  { must.OK(f.t, os.Remove(f.progressPath("wifi"))) }
func hideProgress(f *fixture)    { makeUnreadable(f.t, f.progressPath("wifi")) }
func breakTPM(f *fixture)        { f.tpmErr = errors.New("the TPM is busy") }
func useUnit(f *fixture)         { f.secret.Service.Unit = "web.service" }
func useNoAction(f *fixture)     { f.secret.Service.Action = config.ActionNone }
func useUnknownOwner(f *fixture) { f.secret.Owner = "no-such-user" }

func withProgress(p deliveryProgress) func(*fixture) {
	return func(f *fixture) { f.setProgress(p) }
}

// supersede acts like another process that has applied a newer agent.toml.
func supersede(f *fixture) {
	newer := &config.Config{Secrets: []config.Secret{{Name: "wifi"}, {Name: "db"}}}
	f.state.SecretTables = fingerprint(newer)
	f.LoadConfig = func() (*config.Config, error) { return newer, nil }
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
}

// makeUnreadable replaces a file with a symlink loop, which even root cannot open.
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	must.OK(t, os.RemoveAll(path))
	must.OK(t, os.Symlink(filepath.Base(path), path))
}

// blockWrites puts a directory in place of the temporary file through which path is replaced.
func blockWrites(t *testing.T, path string) {
	t.Helper()
	dir, name := filepath.Split(path)
	must.OK(t, os.MkdirAll(fmt.Sprintf("%s.%s.new-%d/obstacle", dir, name, os.Getpid()), 0o755))
}
