// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"context"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// The kernel destroys a container's network in the background, which can take longer than a reboot.
func TestContainerBootsWhileOldNetworkLingers(t *testing.T) {
	runtime.LockOSThread() // the container is killed when this thread exits
	createBridge(t)
	h := newHost(t, must.Get(testnet.FindTools())(t), "web3")
	h.boot()
	namespace := h.mustRun("readlink /proc/1/ns/net")
	paths := must.Get(filepath.Glob("/proc/[0-9]*/ns/net"))(t)
	i := slices.IndexFunc(paths, func(path string) bool {
		target, _ := os.Readlink(path)
		return target == namespace
	})
	if i < 0 {
		t.Fatalf("no process is in %s", namespace)
	}
	held := must.Get(os.Open(paths[i]))(t)
	defer held.Close()

	must.OK(t, h.PowerOff())
	must.OK(t, h.StartBoot())
	wait.ForSuccess(t, time.Minute, func(context.Context) error { return h.FindLeader() })
}
