// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/testutil/baotest"
	listenerca "funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/tpmsim"
)

// unsealModeArg, as the first argument, makes the test binary run one auto-unseal operation instead
// of the tests.
const unsealModeArg = "auto-unseal"

// The operation runs in init because strace follows only the main thread, and only package
// initialization is guaranteed to run on that thread.
func init() {
	if len(os.Args) != 6 || os.Args[1] != unsealModeArg {
		return
	}
	runtime.LockOSThread()
	machine := autounseal.Machine{Root: os.Args[2], Unit: os.Args[3], Device: os.Args[4]}
	if err := runUnsealOperation(context.Background(), machine, os.Args[5]); err != nil {
		fmt.Fprintf(os.Stderr, "error: %v\nhint: %s\n", err, errhint.Of(err))
		os.Exit(1)
	}
	os.Exit(0)
}

// runUnsealOperation stores the key shares listed in sharesFile. If sharesFile is empty, it turns
// auto-unseal off.
func runUnsealOperation(ctx context.Context, machine autounseal.Machine, sharesFile string) error {
	if sharesFile == "" {
		return machine.TurnOff(ctx)
	}
	text, err := os.ReadFile(sharesFile)
	if err != nil {
		return err
	}
	var shares autounseal.Shares
	for share := range strings.FieldsSeq(string(text)) {
		if err := shares.Add(share); err != nil {
			return err
		}
	}
	setup, err := machine.Prepare(ctx)
	if err != nil {
		return err
	}
	return setup.StoreShares(ctx, shares)
}

// fakeSystemctlScript replaces systemctl. It simulates a restart of OpenBao's unit by sealing the
// real server. If $FAULT_AT is n, the script's nth invocation first evaluates $FAULT.
const fakeSystemctlScript = `#!/bin/sh
echo "$*" >>"$MACHINE.systemctl"
[ -z "$FAULT_AT" ] || [ "$(wc -l <"$MACHINE.systemctl")" != "$FAULT_AT" ] || eval "$FAULT"
case "$*" in
*LoadState*) echo loaded ;;
*ActiveState*) echo active ;;
*=Id*) echo "$5" ;;
add-wants*) ln -sfn "/usr/lib/systemd/system/$4" "$MACHINE/etc/systemd/system/$3.wants/$4" ;;
"restart omen-auto-unseal.service") ;;
restart*) curl -sSf -X PUT --cacert "$BAO_CACERT" -H "@${0%/*}/token-header" "$BAO_ADDR/v1/sys/seal" ;;
esac
`

// A fixed port is safe, because the tests run in their own network namespace.
const (
	unsealAddress = "https://127.0.0.1:18200"
	unsealConfig  = `storage "pebbledb" { path = "data" }
listener "tcp" {
  address       = "127.0.0.1:18200"
  tls_cert_file = "tls.crt"
  tls_key_file  = "tls.key"
}
`
)

// An unsealNode is a real OpenBao server with a software TPM. Any two of its three key shares
// unseal it.
type unsealNode struct {
	t      *testing.T
	dir    string
	pid    int
	device string
	client *api.Client
	keys   *api.InitResponse
}

func newUnsealNode(t *testing.T) *unsealNode {
	t.Helper()
	n := &unsealNode{t: t, dir: filepath.Join(tmpfsDir(), t.Name()), device: tpmsim.Start(t).Device()}
	ca, err := listenerca.New("listener")
	must.OK(n.t, err)
	certificate, key, err := ca.IssueServerCert("bao", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	must.OK(n.t, err)
	for name, content := range map[string]string{
		"ca.pem": string(ca.PEM()), "tls.crt": string(certificate), "tls.key": string(key),
		"bao.hcl": unsealConfig, "systemctl": fakeSystemctlScript,
	} {
		n.writeFile(filepath.Join(n.dir, name), content)
	}
	t.Setenv("PATH", n.dir+":"+os.Getenv("PATH"))
	t.Setenv("BAO_ADDR", unsealAddress)
	t.Setenv("BAO_CACERT", filepath.Join(n.dir, "ca.pem"))
	n.startServer()
	n.keys, err = n.client.Sys().Init(&api.InitRequest{SecretShares: 3, SecretThreshold: 2})
	must.OK(n.t, err)
	n.client.SetToken(n.keys.RootToken)
	t.Setenv("BAO_TOKEN", n.keys.RootToken)
	n.writeFile(filepath.Join(n.dir, "token-header"), "X-Vault-Token: "+n.keys.RootToken)
	n.writeFile(n.oldSharesFile(), strings.Join(n.keys.Keys[:2], "\n"))
	n.writeFile(n.newSharesFile(), strings.Join(n.keys.Keys[1:], "\n"))
	return n
}

func (n *unsealNode) oldSharesFile() string { return filepath.Join(n.dir, "old-shares") }

func (n *unsealNode) newSharesFile() string { return filepath.Join(n.dir, "new-shares") }

func (n *unsealNode) writeFile(path, content string) {
	n.t.Helper()
	must.OK(n.t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(n.t, os.WriteFile(path, []byte(content), 0o700))
}

func (n *unsealNode) startServer() {
	n.t.Helper()
	bao, err := baotest.FindBao()
	must.OK(n.t, err)
	server := exec.CommandContext(n.t.Context(), bao, "server", "-log-level=error", "-config=bao.hcl")
	server.Dir = n.dir
	server.Stderr = n.t.Output()
	must.OK(n.t, server.Start())
	n.t.Cleanup(func() { _ = server.Wait() })
	n.pid = server.Process.Pid
	n.client, err = api.NewClient(nil)
	must.OK(n.t, err)
	wait.ForSuccess(n.t, time.Minute, func(ctx context.Context) error {
		_, err := n.client.Sys().SealStatusWithContext(ctx)
		return err
	})
}

func (n *unsealNode) isSealed() bool {
	n.t.Helper()
	status, err := n.client.Sys().SealStatus()
	must.OK(n.t, err)
	return status.Sealed
}

// unsealManually submits two key shares if OpenBao is sealed.
func (n *unsealNode) unsealManually() {
	n.t.Helper()
	_, err := n.client.Sys().ResetUnsealProcess()
	if !n.isSealed() {
		return
	}
	must.OK(n.t, err)
	for _, share := range n.keys.Keys[:2] {
		_, err := n.client.Sys().Unseal(share)
		must.OK(n.t, err)
	}
}

// newRoot creates an empty root directory whose fake cgroup tree lists OpenBao's process in each of
// the units.
func (n *unsealNode) newRoot(name string, units ...string) string {
	n.t.Helper()
	root := filepath.Join(n.dir, name)
	for _, unit := range units {
		n.writeFile(filepath.Join(root, "sys/fs/cgroup/systemd/system.slice", unit, "cgroup.procs"), fmt.Sprintln(n.pid))
	}
	must.OK(n.t, os.MkdirAll(filepath.Join(root, "etc/systemd/system"), 0o755))
	must.OK(n.t, os.MkdirAll(filepath.Join(root, "var/lib"), 0o755))
	return root
}

// copyRoot replaces the root directory called name with a copy of from, and returns its path.
func (n *unsealNode) copyRoot(from, name string) string {
	n.t.Helper()
	root := filepath.Join(n.dir, name)
	must.OK(n.t, os.RemoveAll(root))
	must.OK(n.t, os.RemoveAll(root+".systemctl"))
	must.OK(n.t, exec.Command("cp", "-a", from, root).Run())
	return root
}

// runInProcess runs an operation in the test process, without injecting a fault.
func (n *unsealNode) runInProcess(root, unit, sharesFile string) error {
	n.t.Helper()
	n.unsealManually()
	n.t.Setenv("MACHINE", root)
	return runUnsealOperation(n.t.Context(), autounseal.Machine{Root: root, Unit: unit, Device: n.device}, sharesFile)
}

// checkUnsealsAtStart seals OpenBao, and then unseals it in the same way as
// omen-auto-unseal.service.
func (n *unsealNode) checkUnsealsAtStart(root string) error {
	n.t.Helper()
	if !n.isSealed() {
		must.OK(n.t, n.client.Sys().Seal())
	}
	if _, err := (autounseal.Machine{Root: root}).Unseal(n.t.Context()); err != nil {
		return err
	}
	if n.isSealed() {
		return errors.New("OpenBao is still sealed")
	}
	return nil
}

// readFiles returns the contents of the files under /etc and /var in root, keyed by path. Symlinks
// have empty contents.
func (n *unsealNode) readFiles(root string) map[string]string {
	n.t.Helper()
	files := map[string]string{}
	for _, top := range []string{"/etc", "/var"} {
		must.OK(n.t, filepath.WalkDir(root+top, func(path string, entry fs.DirEntry, err error) error {
			var content []byte
			if err == nil && entry.Type().IsRegular() {
				content, err = os.ReadFile(path)
			}
			if err == nil && !entry.IsDir() {
				files[strings.TrimPrefix(path, root)] = string(content)
			}
			return err
		}))
	}
	return files
}
