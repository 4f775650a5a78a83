// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"net/http"
	"os"
	"time"
)

// RunFakeService serves the endpoints of Keylime's verifier and registrar that the probes query.
// Like the real services, it reads its certificate files only at startup.
func RunFakeService(args []string) error {
	flags := flag.NewFlagSet("fakeservice", flag.ContinueOnError)
	listen := flags.String("listen", "", "address")
	certFile := flags.String("cert", "", "file")
	keyFile := flags.String("key", "", "file")
	caFile := flags.String("ca", "", "file")
	if err := flags.Parse(args); err != nil {
		return err
	}
	pair, err := tls.LoadX509KeyPair(*certFile, *keyFile)
	if err != nil {
		return err
	}
	bundle, err := os.ReadFile(*caFile)
	if err != nil {
		return err
	}
	clientCAs := x509.NewCertPool()
	clientCAs.AppendCertsFromPEM(bundle)
	server := &http.Server{
		Addr: *listen, Handler: fakeServiceHandler(), ReadHeaderTimeout: 10 * time.Second,
		TLSConfig: &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}, ClientCAs: clientCAs, ClientAuth: tls.VerifyClientCertIfGiven},
	}
	return server.ListenAndServeTLS("", "")
}

func fakeServiceHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{"current_version":"2.6","supported_versions":["2.6"]}}`) //nolint:errcheck // the client may have disconnected
	})
	mux.HandleFunc("GET /v2.6/agents/", func(w http.ResponseWriter, r *http.Request) {
		if len(r.TLS.VerifiedChains) == 0 {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{"uuids":[]}}`) //nolint:errcheck // the client may have disconnected
	})
	return mux
}
