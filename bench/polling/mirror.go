// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	_ "embed"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	mirrorDir     = "/run/repository" // on host spire
	mirrorAddress = testnet.SpireIP + ":8080"
	mirrorURL     = "http://" + mirrorAddress
)

//go:embed repository.sh
var repositoryScript string

// A mirror serves the repositories of repository.sh. Only host auth can download the package "broken".
type mirror struct {
	files       http.Handler
	stallsOther atomic.Bool // whether the repository "other" never responds

	refusedRequests atomic.Int64
}

// ServeHTTP implements [http.Handler].
func (m *mirror) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case strings.HasPrefix(r.URL.Path, "/other/") && m.stallsOther.Load():
		<-r.Context().Done()
	case strings.Contains(r.URL.Path, "broken") && !strings.HasPrefix(r.RemoteAddr, testnet.AuthIP):
		m.refusedRequests.Add(1)
		http.NotFound(w, r)
	default:
		m.files.ServeHTTP(w, r)
	}
}

// servePackages makes the mirror's repositories the only package sources of host spire.
func (f *fleet) servePackages(ctx context.Context) error {
	if _, err := f.spire.MustRun(ctx, "sh", "-c", repositoryScript, "repository.sh", mirrorDir, strconv.Itoa(packagesPerHost), strconv.Itoa(smallPackages)); err != nil {
		return err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", mirrorAddress)
	if err != nil {
		return err
	}
	f.mirror = &mirror{files: http.FileServer(http.Dir(f.spire.RootDir() + mirrorDir))}
	server := &http.Server{Handler: f.mirror, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }() // without the mirror, no list is answered, which fails the run
	context.AfterFunc(ctx, func() { _ = server.Close() })
	if err := f.useSources(ctx, f.spire, "main", "other"); err != nil {
		return err
	}
	return f.servePackageUnit(ctx)
}

// useSources replaces a host's apt configuration, and gives each repository a file of its own.
func (f *fleet) useSources(ctx context.Context, h *testnet.Host, repositories ...string) error {
	const keyFile = "/etc/apt/mirror.asc"
	if _, err := h.MustRun(ctx, "mount", "-t", "tmpfs", "-o", "mode=0755", "tmpfs", "/etc/apt"); err != nil {
		return err
	}
	for _, name := range repositories {
		source := fmt.Appendf(nil, "deb [signed-by=%s] %s/%s ./\n", keyFile, mirrorURL, name)
		if err := h.WriteFile("/etc/apt/sources.list.d/"+name+".list", source, 0o644); err != nil {
			return err
		}
	}
	key, err := f.spire.ReadFile(mirrorDir + "/key.asc")
	if err != nil {
		return err
	}
	return h.WriteFile(keyFile, key, 0o644)
}

// servePackageUnit takes the place of systemd on host spire. It runs the program of the unit that downloads
// packages whenever omen-agent starts that unit.
func (f *fleet) servePackageUnit(ctx context.Context) error {
	if err := f.spire.MkdirAll("/run/systemd/system", 0o755); err != nil {
		return err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", f.spire.RootDir()+"/run/systemd/private")
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	var isRunning atomic.Bool
	systemdtest.Serve(listener).OnStart(packagecache.Unit, func() {
		if isRunning.Swap(true) {
			return
		}
		go func() {
			defer isRunning.Store(false)
			// If this fails, no list is answered, which fails the run.
			if process, err := f.spire.Start("/var/log/fetch-packages.log", "nice", "-n", "10", "omen-agent", "fetch-packages"); err == nil {
				<-process.Done()
			}
		}()
	})
	return nil
}
