// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
)

// TestMain runs the test binary as a fake Keylime service if it is started under the name of one.
// Like the real services, the fake reads its files only once.
func TestMain(m *testing.M) {
	if strings.HasPrefix(filepath.Base(os.Args[0]), "keylime_") {
		if err := runFakeService(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	// The tests mostly wait for timeouts, so run more of them in parallel than there are cores.
	if err := flag.Set("test.parallel", "6"); err != nil {
		panic(err)
	}
	if err := enterPIDNamespace(); err != nil {
		fmt.Fprintln(os.Stderr, "make a process namespace:", err)
		os.Exit(1)
	}
	testenv.RequireForExamples(testenv.Root())
	os.Exit(nstest.Main(m))
}

// enterPIDNamespace re-executes the test binary in a new PID namespace, unless it is already in
// one. Each check of a service scans /proc, and scanning all of the machine's processes would
// dominate the test time.
func enterPIDNamespace() error {
	const markerEnv = "OMEN_TEST_PROCESSES"
	if os.Getenv(markerEnv) != "" || testenv.SkipReason(testenv.Root()) != "" {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	unshare := []string{"/usr/bin/unshare", "--pid", "--kill-child", "--mount-proc", self}
	return syscall.Exec(unshare[0], append(unshare, os.Args[1:]...), append(os.Environ(), markerEnv+"=hidden"))
}

// runFakeService serves the endpoints that probes use on Keylime's verifier, registrar and agent.
func runFakeService(args []string) error {
	// The arguments after "-once PATH" apply to the first start only.
	if i := slices.Index(args, "-once"); i >= 0 {
		if os.Mkdir(args[i+1], 0o700) == nil {
			args = slices.Delete(args, i, i+2)
		} else {
			args = args[:i]
		}
	}
	flags := flag.NewFlagSet("standin", flag.ExitOnError)
	listen := flags.String("listen", "", "")
	certificate := flags.String("cert", "", "")
	key := flags.String("key", "", "")
	ca := flags.String("ca", "", "")
	requireClientCert := flags.Bool("demand", false, "a client certificate is demanded (the agent)")
	acceptAnyCert := flags.Bool("lax", false, "accept any client certificate")
	idle := flags.Bool("idle", false, "listen nowhere (the agent that pushes)")
	exitEarly := flags.Bool("ends", false, "end soon after the start, as with a file that it cannot use")
	allowAnonymous := flags.Bool("open", false, "list agents without a client certificate")
	plainResponse := flags.String("plain", "", "answer this to /version, without TLS (the agent before mTLS)")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *exitEarly {
		time.Sleep(500 * time.Millisecond)
		return errors.New("cannot use its files")
	}
	if *idle {
		terminated := make(chan os.Signal, 1)
		signal.Notify(terminated, syscall.SIGTERM)
		<-terminated
		return nil
	}
	server := &http.Server{Addr: *listen, Handler: fakeServiceRoutes(*plainResponse, *allowAnonymous)}
	if *plainResponse != "" {
		return server.ListenAndServe()
	}
	pool, pair, err := loadTLSFiles(*ca, *certificate, *key)
	if err != nil {
		return err
	}
	server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{pair}, ClientCAs: pool, ClientAuth: tls.VerifyClientCertIfGiven}
	if *requireClientCert {
		server.TLSConfig.ClientAuth = tls.RequireAndVerifyClientCert
	}
	if *acceptAnyCert {
		server.TLSConfig.ClientAuth = tls.RequestClientCert
	}
	return server.ListenAndServeTLS("", "")
}

func loadTLSFiles(ca, certificate, key string) (*x509.CertPool, tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(certificate, key)
	if err != nil {
		return nil, pair, err
	}
	content, err := os.ReadFile(ca)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(content)
	return pool, pair, err
}

func fakeServiceRoutes(plainResponse string, allowAnonymous bool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		if plainResponse != "" {
			fmt.Fprint(w, plainResponse)
			return
		}
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{"current_version":"2.6","supported_versions":["2.5","2.6"]}}`)
	})
	mux.HandleFunc("GET /v2.6/agents/", func(w http.ResponseWriter, r *http.Request) {
		if !allowAnonymous && len(r.TLS.VerifiedChains) == 0 {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{"uuids":[]}}`)
	})
	return mux
}
