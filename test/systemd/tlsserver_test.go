// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"crypto/tls"
	"net"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// delayEnv names the environment variable that delays both the startup and the shutdown of
// serveTLS.
const delayEnv = "OMEN_TEST_SLOW"

// serveTLS runs a TLS server. Its arguments are the address, followed by either the certificate and
// key files, or @FILE, where FILE lists both paths. It loads the files at startup and on SIGHUP.
func serveTLS(args []string) error {
	delay, _ := time.ParseDuration(os.Getenv(delayEnv)) // unset means no delay
	var pair atomic.Pointer[tls.Certificate]
	loadPair := func() error {
		files := args[1:]
		if listFile, ok := strings.CutPrefix(files[0], "@"); ok {
			text, err := os.ReadFile(listFile)
			if err != nil {
				return err
			}
			files = strings.Fields(string(text))
		}
		loaded, err := tls.LoadX509KeyPair(files[0], files[1])
		if err == nil {
			pair.Store(&loaded)
		}
		return err
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGTERM)
	if err := loadPair(); err != nil {
		return err
	}
	time.Sleep(delay)
	listener, err := tls.Listen("tcp", args[0], &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return pair.Load(), nil },
	})
	if err != nil {
		return err
	}
	go acceptHandshakes(listener)
	for s := range signals {
		if s == syscall.SIGTERM {
			time.Sleep(delay)
			return nil
		}
		if err := loadPair(); err != nil {
			return err
		}
	}
	return nil
}

// acceptHandshakes completes the TLS handshake on each connection, and sends no data.
func acceptHandshakes(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			_, _ = conn.Read(make([]byte, 1)) // Read performs the handshake
		}()
	}
}
