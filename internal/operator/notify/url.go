// SPDX-License-Identifier: Apache-2.0

package notify

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cenkalti/backoff/v5"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// URLFilePrefix comes before the path of a file that has a URL.
	URLFilePrefix = "url-file:"
	// HeartbeatVariable is set in the fleet check's environment, to such a file or to [NoHeartbeat].
	HeartbeatVariable = "OMEN_HEARTBEAT"
	// NoHeartbeat means that the site has decided against a heartbeat.
	NoHeartbeat = "none"

	heartbeatTimeout = 20 * time.Second
	maxURLSize       = 8 << 10
	// maxPostSize is the size up to which ntfy shows a text as a message, and not as an attachment.
	maxPostSize = 4000
)

// unknownCheckAnswer is what healthchecks.io sends, with the status 200, for a mistyped or deleted check.
const unknownCheckAnswer = "OK (not found)"

// formatRefusals are the statuses with which servers refuse a request's body.
var formatRefusals = []int{http.StatusBadRequest, http.StatusUnsupportedMediaType, http.StatusUnprocessableEntity}

// errBareURL refuses a URL in an argument or a variable, where other users can see it.
var errBareURL = errhint.Errorf("put it into a file that only you can read, and name that as "+URLFilePrefix+`FILE. "omen-setup protect" does that for the timers`,
	"a URL may hold a token, so omen reads it only from a file")

// Heartbeat requests the URL in the file after [URLFilePrefix].
func Heartbeat(ctx context.Context, target string) error {
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	file, isURLFile := strings.CutPrefix(target, URLFilePrefix)
	if !isURLFile {
		return errBareURL
	}
	return request(ctx, file, http.MethodGet, http.Header{}, "")
}

func (a Alert) post(ctx context.Context, file string) error {
	text := a.text()
	if len(text) > maxPostSize {
		text = strings.ToValidUTF8(text[:maxPostSize], "") + "…\nFor the rest, run: omen status\n"
	}
	return request(ctx, file, http.MethodPost, http.Header{"Content-Type": {"text/plain; charset=utf-8"}, "Title": {a.title()}}, text)
}

func readURL(file string) (string, error) {
	text, err := safefs.ReadFile(file, maxURLSize)
	if err != nil {
		return "", fmt.Errorf("read the URL: %w", err)
	}
	address := strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff"))
	parsed, err := url.Parse(address)
	if err != nil || !slices.Contains([]string{"http", "https"}, parsed.Scheme) || parsed.Host == "" || strings.Contains(address, " ") {
		return "", errhint.Errorf("in a user name or password, percent-encode each of # % / ? @, as in %23 for #",
			"the URL must begin with https:// or http://, and be one valid URL without spaces")
	}
	return address, nil
}

// request tries up to three times, because a lost heartbeat raises a false alarm.
func request(ctx context.Context, file, method string, header http.Header, body string) error {
	address, err := readURL(file)
	if err != nil {
		return err
	}
	// After a redirect, the request would lack its text, and a login page would pass for a delivery.
	client := &http.Client{Timeout: 10 * time.Second, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	var lastErr error // says more than the end of ctx does
	attempt := func() (struct{}, error) {
		lastErr = requestOnce(ctx, client, method, address, header, body)
		return struct{}{}, lastErr
	}
	if _, err := backoff.Retry(ctx, attempt, backoff.WithMaxTries(3)); err != nil {
		return fmt.Errorf("request the URL: %w", lastErr)
	}
	return nil
}

func requestOnce(ctx context.Context, client *http.Client, method, address string, header http.Header, body string) error {
	req, err := http.NewRequestWithContext(ctx, method, address, strings.NewReader(body))
	if err != nil {
		return backoff.Permanent(withoutURL(err))
	}
	req.Header = header
	response, err := client.Do(req)
	if err != nil {
		return withoutURL(err)
	}
	defer response.Body.Close()
	if method == http.MethodPost && slices.Contains(formatRefusals, response.StatusCode) {
		return backoff.Permanent(errhint.Errorf("omen posts plain text. A webhook that needs JSON, as most chat services do, needs a program of your own as the target",
			"HTTP %d %s", response.StatusCode, http.StatusText(response.StatusCode)))
	}
	if answer, _ := io.ReadAll(io.LimitReader(response.Body, 64)); string(answer) == unknownCheckAnswer { // else the status decides
		return backoff.Permanent(errors.New("the service has no check with that URL"))
	}
	return checkStatus(response.StatusCode)
}

// checkStatus leaves out the response's own texts, which may repeat the URL.
func checkStatus(code int) error {
	err := fmt.Errorf("HTTP %d %s", code, http.StatusText(code))
	switch code / 100 {
	case 2:
		return nil
	case 3:
		return backoff.Permanent(errhint.Errorf("omen follows no redirect, so give the URL that it leads to", "%w", err))
	case 4:
		return backoff.Permanent(err)
	}
	return err
}

// withoutURL returns the cause of a failed request in fixed words. The library's own words have the URL or its host.
func withoutURL(err error) error {
	if errors.As(err, new(*net.DNSError)) {
		return errors.New("cannot resolve its host name")
	}
	if errors.As(err, new(x509.HostnameError)) {
		return errors.New("the server's certificate is for another name")
	}
	if invalid, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return invalid
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return errors.New("the server does not respond")
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return http.ErrSchemeMismatch
	}
	return errors.New("the server, or a proxy, has sent no valid response")
}
