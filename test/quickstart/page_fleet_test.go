// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const existingOpenBaoGuide = "docs/getting-started.md#use-an-existing-openbao"

// A pageFleet is the set of machines that the guides use.
type pageFleet struct {
	tools           testnet.Tools
	bao, web3, web4 *debianHost
	// sshPublicKey is the key with which root on bao logs in to other hosts.
	sshPublicKey string
}

// startHosts boots the machines that docs/getting-started.md assumes. bao runs OpenBao, has Omen's
// packages in /root, and can log in to web3 and web4 over SSH. Nothing of Omen is installed.
func startHosts(t *testing.T) *pageFleet {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	f := &pageFleet{tools: must.Get(testnet.FindTools())(t)}
	createBridge(t)
	var privateKey string
	privateKey, f.sshPublicKey = newSSHKeyPair(t)
	f.bao = startServer(t, f.tools, privateKey)
	f.web3 = f.startHost(t, "web3")
	f.web4 = f.startHost(t, "web4")
	return f
}

// startFleet is like startHosts, and then follows docs/getting-started.md.
func startFleet(t *testing.T) *pageFleet {
	t.Helper()
	f := startHosts(t)
	f.run(t, page{path: existingOpenBaoGuide})
	f.run(t, page{path: "docs/getting-started.md#get-certificates-for-nginx"})
	return f
}

// startHost boots a host whose nginx has Debian's default configuration, and makes its SSH host key
// known to bao.
func (f *pageFleet) startHost(t *testing.T, name string) *debianHost {
	t.Helper()
	h := newHost(t, f.tools, name)
	must.OK(t, os.Remove(filepath.Join(h.RootDir(), "etc/nginx/conf.d/site.conf")))
	h.writePrivateFile("/root/.ssh/authorized_keys", f.sshPublicKey)
	h.boot()
	f.bao.forTest(t).mustRun("ssh-keyscan -t ed25519 " + name + " " + name + ".example.test >>.ssh/known_hosts")
	return h
}

// run runs a page on the fleet's hosts and on any additional hosts.
func (f *pageFleet) run(t *testing.T, p page, additional ...*debianHost) {
	t.Helper()
	runPage(t, f.tools.Module, p, append([]*debianHost{f.bao, f.web3, f.web4}, additional...)...)
}
