// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/safefs"
)

// A listener is where the OpenBao of this machine answers, and how it is verified. While OpenBao
// is down, any user can listen at its port.
type listener struct {
	Address string `json:"address"` // IP:PORT: name servers may be down after a power cut
	Name    string `json:"name"`    // in its certificate
	CA      string `json:"ca"`      // PEM

	owner owner
}

// status is OpenBao's answer about its seal.
type status struct {
	Type        string
	Initialized bool
	Sealed      bool
	Threshold   int `json:"t"`
	Progress    int
	Storage     string `json:"storage_type"`
}

// Shamir is the type of the seal that key shares open.
const Shamir = "shamir"

const (
	pause      = 200 * time.Millisecond
	startTime  = 10 * time.Minute // for OpenBao to listen, and again to open: it may read much data
	answerTime = time.Minute
	maxAnswer  = 64 << 10
)

var (
	errWrong = errors.New("these key shares do not open OpenBao")
	errOpen  = errors.New("OpenBao was opened by somebody else, so the key shares could not be checked")
)

// client returns a transport that uses no proxy, follows no redirects, and ignores the environment.
// It opens and verifies a new connection for each request.
func (l listener) client() *http.Transport {
	return &http.Transport{DialTLSContext: l.dial, DisableKeepAlives: true, MaxResponseHeaderBytes: maxAnswer}
}

// dial connects to the listener, and verifies both its certificate and the owner of the socket at
// the other end. The owner is checked on the connection that carries the request, so another
// program cannot take over the port between the check and the request.
func (l listener) dial(ctx context.Context, network, address string) (net.Conn, error) {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(l.CA))
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: l.Name, MinVersion: tls.VersionTLS12}}
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	// The handshake has completed, so the server has accepted the connection.
	if err := l.owner.verify(conn.(*tls.Conn).NetConn().(*net.TCPConn)); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// call sends one request, once.
func (l listener) call(ctx context.Context, method, path string, body []byte) (s status, err error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://"+l.Address+"/v1/"+path, bytes.NewReader(body))
	if err != nil {
		return s, err
	}
	response, err := l.client().RoundTrip(request)
	if err != nil {
		return s, err
	}
	defer response.Body.Close()
	return readStatus(response)
}

func readStatus(response *http.Response) (status, error) {
	var answer struct {
		status
		Errors []string
	}
	text, err := safefs.ReadAll(response.Body, maxAnswer)
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	if response.StatusCode != http.StatusOK {
		err = &api.ResponseError{StatusCode: response.StatusCode, Errors: answer.Errors}
	} else if err == nil && answer.Type == "" {
		err = errors.New("the answer is not that of OpenBao")
	}
	return answer.status, err
}

func (l listener) status(ctx context.Context) (status, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	s, err := l.call(ctx, http.MethodGet, "sys/seal-status", nil)
	if err == nil || errors.Is(err, errOwner) {
		return s, err
	}
	return s, &openbao.Error{Verb: "ask", Path: "OpenBao at " + l.Address, Err: err}
}

// await returns the first status that OpenBao gives.
func (l listener) await(ctx context.Context) (status, error) {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	for {
		s, err := l.status(ctx)
		if err == nil || errors.Is(err, errOwner) || untrusted(err) && !early(err) || !openbao.Sleep(ctx, pause) {
			return s, err
		}
	}
}

func untrusted(err error) bool { return errors.As(err, new(*tls.CertificateVerificationError)) }

// early reports that a certificate is not valid yet. After a power cut the clock may be set late.
func early(err error) bool {
	invalid, is := errors.AsType[x509.CertificateInvalidError](err)
	return is && invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore)
}

// enter enters the shares. It succeeds if they, and no others, have opened OpenBao.
func (l listener) enter(ctx context.Context, s status, shares Shares) (err error) {
	if s.Sealed && s.Threshold != shares.Len() {
		return fmt.Errorf("%w: it needs %d, not %d", errWrong, s.Threshold, shares.Len())
	}
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	if s.Sealed && s.Progress > 0 { // shares of somebody else would spoil these, or hide a wrong one
		s, err = l.put(ctx, `{"reset":true}`, "")
	}
	for _, share := range shares.list() {
		if err != nil {
			return err
		}
		if !s.Sealed {
			return errOpen
		}
		text := hex.EncodeToString(share)
		s, err = l.put(ctx, `{"key":"`+text+`"}`, text)
	}
	if err != nil {
		return err
	}
	return l.awaitOpen(ctx, s)
}

// awaitOpen waits for a node that joins a cluster: it opens some time after its last share.
func (l listener) awaitOpen(ctx context.Context, s status) (err error) {
	for until := time.Now().Add(answerTime); err == nil && s.Sealed; s, err = l.status(ctx) {
		if s.Progress > 0 || time.Now().After(until) {
			return errWrong
		}
		openbao.Sleep(ctx, pause)
	}
	return err
}

// put writes to sys/unseal. Its error does not have the secret, even if the server repeats it.
func (l listener) put(ctx context.Context, body, secret string) (status, error) {
	s, err := l.call(ctx, http.MethodPut, "sys/unseal", []byte(body))
	if err == nil || errors.Is(err, errOwner) {
		return s, err
	}
	failure := &openbao.Error{Verb: "write", Path: "sys/unseal", Err: err}
	answer, answered := errors.AsType[*api.ResponseError](err)
	if answered && secret != "" {
		answer.Errors = []string{strings.ReplaceAll(strings.Join(answer.Errors, "; "), secret, "[key share]")}
	}
	if answered && wrongKey(failure.Error()) {
		return s, fmt.Errorf("%w: %w", errWrong, failure)
	}
	return s, failure
}

// wrongKey tells a refusal of the key from other failures, such as those of the storage.
func wrongKey(said string) bool {
	reasons := []string{"message authentication failed", "invalid key", "failed to compute combined key", "key is shorter", "key is longer"}
	return slices.ContainsFunc(reasons, func(reason string) bool { return strings.Contains(said, reason) })
}
