// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"crypto/tls"
	"net/http"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
)

// newHTTPClient returns a client that trusts only ca and does not follow redirects.
func newHTTPClient(ca *listenerca.Authority) *http.Client {
	return &http.Client{
		Timeout: 30 * time.Second,
		Transport: &http.Transport{
			TLSClientConfig:     &tls.Config{RootCAs: ca.Pool(), MinVersion: tls.VersionTLS13},
			ForceAttemptHTTP2:   true,
			MaxIdleConnsPerHost: 64,
			IdleConnTimeout:     30 * time.Second,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
