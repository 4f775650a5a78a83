// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func TestInheritFromClosesIdleConnections(t *testing.T) {
	closed := make(chan struct{})
	signalClosed := sync.OnceFunc(func() { close(closed) })
	openbao := httptest.NewUnstartedServer(&fakeBao{t: t})
	openbao.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			signalClosed()
		}
	}
	openbao.StartTLS()
	defer openbao.Close()
	dir := t.TempDir()
	ca := filepath.Join(dir, "ca.pem")
	writePrivateFile(t, ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: openbao.Certificate().Raw})))
	client, err := bao.New(bao.Config{Addresses: []string{openbao.URL}, CAFile: ca, AuthPath: "auth/tpm"})
	must.OK(t, err)
	if err := client.Health(t.Context())[0].Err; err != nil { // must.OK would see a nil *bao.Error as an error
		t.Fatal(err)
	}
	previous := newTestAgent(&config.Config{}, &install.Installer{}, dir)
	previous.bao = client

	newTestAgent(&config.Config{}, &install.Installer{}, dir).InheritFrom(previous)
	select {
	case <-closed:
	case <-time.After(10 * time.Second): // the idle timeout is 30 seconds
		t.Error("the previous agent's connection is still open")
	}
}
