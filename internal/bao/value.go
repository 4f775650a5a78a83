// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/install/remedy"
)

const opValue = "value"

// Bounds of one secret. Each key becomes a file, which takes at least a page of memory.
const (
	MaxValues = 64 << 10 // bytes of all its values
	maxKeys   = 64
)

// keyName is a key that can be the name of a file.
var keyName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,126}$`)

// The answers of OpenBao that say that a secret is not there for this host.
var (
	ErrNoValue   = errors.New("no value in OpenBao")
	ErrNoReading = errors.New("the policy of this host does not allow it")
)

// Values are the texts of one secret, by key. Like a [Token], they are neither printed nor serialised.
type Values struct{ reveal func() map[string]string }

// Reveal returns the texts themselves.
func (v Values) Reveal() map[string]string { return v.reveal() }

// NewValues takes texts whose keys are names of files. Its errors repeat no value.
func NewValues(data map[string]any) (Values, error) {
	if len(data) > maxKeys {
		return Values{}, unusable("it has %d keys, at most %d", len(data), maxKeys)
	}
	texts, size := map[string]string{}, 0
	for _, key := range slices.Sorted(maps.Keys(data)) {
		text, isText := data[key].(string)
		switch size += len(text); {
		case !keyName.MatchString(key):
			return Values{}, unusable("key %.40q is not the name of a file", key)
		case !isText:
			return Values{}, unusable("the value of key %q is not text", key)
		case size > MaxValues:
			return Values{}, valuesTooLong()
		}
		texts[key] = text
	}
	return Values{func() map[string]string { return texts }}, nil
}

func valuesTooLong() error { return unusable("its values have more than %d bytes", MaxValues) }

func unusable(format string, args ...any) error {
	return remedy.Errorf("correct the secret in OpenBao: at most 64 texts of 64 KiB in all; keys begin with a letter or digit, "+
		"and have only those, dots, hyphens and underscores", format, args...)
}

// ReadValues reads the current version of a secret in the KV mount kv/. It asks the node of the
// login, once. An [*Error] means that OpenBao has said nothing about the secret.
func (c *Client) ReadValues(ctx context.Context, s *Session, folder, name string) (Values, error) {
	if !isPath(folder) || !report.ValidName(name) {
		return Values{}, fmt.Errorf("invalid secret %q in %q", clean(name), clean(folder))
	}
	var data map[string]any
	call := c.call(opValue, s.Node)
	secret, err := call.view(s.Token).Logical().ReadWithContext(call.watch(ctx), "kv/data/"+folder+"/"+name)
	switch failure := call.finish(ctx, secret, err, keysInto(&data)); {
	case failure == nil && len(data) > 0:
		return NewValues(data)
	case failure == nil, failure.Status == http.StatusNotFound:
		return Values{}, ErrNoValue
	case failure.Kind == KindDenied && s.mayBeOver():
		failure.Kind = KindTokenOver
		return Values{}, failure
	case failure.Kind == KindDenied:
		return Values{}, ErrNoReading
	case failure.Kind == KindGarbage && strings.HasPrefix(failure.Message, "the answer is longer"):
		return Values{}, valuesTooLong()
	default:
		return Values{}, failure
	}
}

// mayBeOver reports that a denial may only mean that the token has expired. OpenBao counts its life
// from a whole second, and only the wall clock goes on while this machine sleeps.
func (s *Session) mayBeOver() bool {
	soon := time.Now().Add(5 * time.Second)
	return soon.After(s.Ends) || soon.Round(0).After(s.Ends)
}

// keysInto decodes an answer of KV version 2.
func keysInto(data *map[string]any) decoder {
	return func(secret *api.Secret) error {
		if *data, _ = secret.Data["data"].(map[string]any); *data == nil {
			return errors.New("the answer is not from KV version 2")
		}
		return nil
	}
}
