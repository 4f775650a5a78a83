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

// delayEnv is how long a program that serves takes to start, and to end.
const delayEnv = "OMEN_TEST_SLOW"

// serveTLS is a program with TLS: arguments are its address, and the files of certificate and
// key, or @ and a file that names both. It reads them when it starts, and again at HUP.
func serveTLS(args []string) error {
	delay, _ := time.ParseDuration(os.Getenv(delayEnv)) // "" is none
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

// acceptHandshakes shakes hands with whoever comes, and no more.
func acceptHandshakes(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			_, _ = conn.Read(make([]byte, 1)) // which waits for the handshake
		}()
	}
}
