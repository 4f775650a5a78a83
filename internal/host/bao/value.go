// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lazyregexp"
)

const opReadSecret = "value"

// Limits for one secret. The number of keys is limited because each key becomes a file, which
// occupies at least one page of memory.
const (
	MaxValuesSize = 64 << 10 // total size of all values in bytes
	maxKeys       = 64
)

// keyNamePattern matches the keys that are safe to use as file names.
var keyNamePattern = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9._-]{0,126}$`)

// These errors mean that OpenBao has definitely reported a secret as missing, or as not readable by
// this host.
var (
	ErrNoValue    = errors.New("no value in OpenBao")
	ErrReadDenied = errors.New("the policy of this host does not allow it")
)

// ErrNoVersions is an [ErrNoValue] for a path that has no versions at all, not even deleted
// versions. This can mean that the secret was never written, that its metadata was deleted, or that
// kv/ is a new mount or uses KV version 1. Use [Client.KVMountID] to distinguish these cases.
var ErrNoVersions = fmt.Errorf("%w", ErrNoValue)

// A DeletedError is an [ErrNoValue] for a path whose current version is deleted, destroyed or expired.
type DeletedError struct {
	// At is when that version was deleted, or else when it was stored. It is zero if unknown.
	At time.Time
}

// Error returns the text of [ErrNoValue].
func (DeletedError) Error() string { return ErrNoValue.Error() }

// Unwrap returns [ErrNoValue].
func (DeletedError) Unwrap() error { return ErrNoValue }

// Values holds the file contents of one secret, keyed by file name. Like a [Token], it hides its
// contents when it is printed or serialized.
type Values struct {
	reveal func() map[string]string

	// Created is the time at which OpenBao stored this version, in Unix nanoseconds. It is zero if
	// unknown.
	Created int64
}

// Reveal returns the secret contents, keyed by file name.
func (v Values) Reveal() map[string]string { return v.reveal() }

// NewValues validates the data of a secret. Each key must be a valid file name, and each value must
// be a string. Values whose keys end in ":base64" are decoded. Errors never include a value.
func NewValues(data map[string]any) (Values, error) {
	if len(data) > maxKeys {
		return Values{}, invalidSecretError("it has %d keys, but at most %d are allowed", len(data), maxKeys)
	}
	files := map[string]string{}
	size := 0
	for _, key := range slices.Sorted(maps.Keys(data)) {
		name, content, err := decodeValue(key, data[key])
		if err != nil {
			return Values{}, err
		}
		if _, exists := files[name]; exists {
			return Values{}, errhint.Errorf("remove one of the two keys from the secret in OpenBao", "keys %q and %q name the same file", name, key)
		}
		size += len(content)
		if size > MaxValuesSize {
			return Values{}, valuesTooLargeError()
		}
		files[name] = content
	}
	return Values{reveal: func() map[string]string { return files }}, nil
}

func valuesTooLargeError() error {
	return invalidSecretError("its values are larger than %d bytes in total", MaxValuesSize)
}

func invalidSecretError(format string, args ...any) error {
	return errhint.Errorf("correct the secret in OpenBao. It can have at most 64 string values, with 64 KiB in total. Keys must begin with a letter or digit, "+
		"and can contain only letters, digits, dots, hyphens and underscores", format, args...)
}

// ReadValues reads the current version of a secret from the KV mount kv/. It sends a single request
// to the session's node. An [*Error] means that the state of the secret is unknown, for example
// because kv/ is not mounted.
func (c *Client) ReadValues(ctx context.Context, s *Session, dir, name string) (Values, error) {
	if !isValidPath(dir) || !report.ValidName(name) {
		return Values{}, fmt.Errorf("invalid secret %q in %q", sanitize(name), sanitize(dir))
	}
	call := c.newCall(opReadSecret, s.Node)
	secret, err := call.read(ctx, "kv/data/"+dir+"/"+name, s.Token)
	if missingErr := missingSecretError(call.status, secret, err); missingErr != nil {
		return Values{}, missingErr
	}
	var data map[string]any
	failure := call.decodeResponse(ctx, secret, err, decodeKVData(&data))
	switch {
	case failure == nil && len(data) > 0:
		if err := checkNoReplacementChars(data); err != nil {
			return Values{}, err
		}
		values, err := NewValues(data)
		values.Created = createdTime(secret)
		return values, err
	case failure == nil:
		return Values{}, ErrNoValue
	case failure.Kind == KindDenied && s.mayHaveExpired():
		failure.Kind = KindTokenExpired
		return Values{}, failure
	case failure.Kind == KindDenied && isPolicyDenial(err):
		return Values{}, ErrReadDenied
	case failure.Kind == KindBadResponse && strings.HasPrefix(failure.Message, "the response is longer"):
		return Values{}, valuesTooLargeError()
	default:
		return Values{}, failure
	}
}

// createdTime returns the creation time of the version in a KV response, or zero if it has none.
func createdTime(secret *api.Secret) int64 {
	created := versionTime(secret, "created_time")
	if created.IsZero() {
		return 0
	}
	return created.UnixNano()
}

// versionTime returns a time from the metadata in a KV response, or the zero time.
func versionTime(secret *api.Secret, field string) time.Time {
	metadata, _ := secret.Data["metadata"].(map[string]any)
	text, _ := metadata[field].(string)
	parsed, _ := time.Parse(time.RFC3339Nano, text) // zero after an error
	return parsed
}

// read sends a GET request. For a 404 response, it returns both the error and any data in the body,
// unlike the API library's Read.
func (c *call) read(ctx context.Context, path string, token Token) (*api.Secret, error) {
	return c.query(ctx, path, nil, token)
}

// query is like read, but adds query parameters.
func (c *call) query(ctx context.Context, path string, parameters url.Values, token Token) (*api.Secret, error) {
	response, err := c.apiClient(token).Logical().ReadRawWithDataWithContext(c.withTrace(ctx), path, parameters)
	if response == nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	secret, parseErr := api.ParseSecret(response.Body)
	if err != nil {
		return secret, err
	}
	return secret, parseErr
}

// missingSecretError returns [ErrNoValue] or [ErrNoVersions] if the response is one of the two
// kinds of 404 that the KV engine sends. It returns nil for all other responses, including a 404
// caused by a missing mount, a different engine, a deleted namespace or a proxy.
func missingSecretError(status int, secret *api.Secret, err error) error {
	response, ok := errors.AsType[*api.ResponseError](err)
	if !ok || status != http.StatusNotFound || len(response.Errors) > 0 {
		return nil
	}
	if response.Errors != nil { // the body is {"errors":[]}
		return ErrNoVersions
	}
	if secret == nil {
		return nil
	}
	// The current version is deleted, destroyed or expired.
	metadata, _ := secret.Data["metadata"].(map[string]any)
	if metadata["version"] != nil {
		return DeletedError{At: cmp.Or(versionTime(secret, "deletion_time"), versionTime(secret, "created_time"))}
	}
	return nil
}

// isPolicyDenial reports whether a 403 is the result of evaluating the token's policies. OpenBao
// formats such a denial as a list of errors. For an invalid token, it sends only the plain message.
func isPolicyDenial(err error) bool {
	response, ok := errors.AsType[*api.ResponseError](err)
	return ok && !response.RawError && len(response.Errors) == 1 &&
		strings.Join(strings.Fields(response.Errors[0]), " ") == "1 error occurred: * permission denied"
}

// ErrNotKV2 means that the engine mounted at kv/ is not KV version 2.
var ErrNotKV2 = errors.New("the mount kv/ is not KV version 2")

// KVMountID returns the UUID of the KV version 2 mount at kv/. A mount keeps its UUID when it is
// moved or restored from a snapshot, but a recreated mount gets a new UUID.
//
// Any token with access to a path in the mount can read the UUID. The bao CLI uses the same
// endpoint to detect the KV version.
func (c *Client) KVMountID(ctx context.Context, s *Session) (string, error) {
	var mount struct {
		Type    string
		UUID    string
		Options struct{ Version string }
	}
	call := c.newCall(opReadSecret, s.Node)
	secret, err := call.read(ctx, "sys/internal/ui/mounts/kv", s.Token)
	if failure := call.decodeResponse(ctx, secret, err, decodeInto(&mount)); failure != nil {
		return "", s.markIfExpired(failure)
	}
	if mount.UUID == "" {
		return "", call.newError(KindBadResponse, "the response has no UUID for the mount kv/")
	}
	if mount.Type != "kv" || mount.Options.Version != "2" {
		return "", errhint.Errorf(kvMountHint, "%w", ErrNotKV2)
	}
	return sanitize(mount.UUID), nil
}

// mayHaveExpired reports whether the token has expired or is about to expire. If so, a denial may
// be due to the expiry instead of a policy.
//
// The margin is needed because OpenBao counts the lifetime from a whole second. The wall clock is
// checked too, because the monotonic clock stops while the machine is suspended.
func (s *Session) mayHaveExpired() bool {
	soon := time.Now().Add(5 * time.Second)
	return soon.After(s.Expiry) || soon.Round(0).After(s.Expiry)
}

// decodeKVData returns a decoder that stores the key-value pairs of a KV version 2 response in
// data.
func decodeKVData(data *map[string]any) decoder {
	return func(secret *api.Secret) error {
		*data, _ = secret.Data["data"].(map[string]any)
		if *data == nil {
			return errors.New("the response is not from KV version 2")
		}
		return nil
	}
}
