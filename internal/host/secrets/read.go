// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/util/errhint"
)

// errMountReplaced means that a secret is absent, but possibly only because the kv/ mount was
// recreated.
var errMountReplaced = errors.New("kv/ may have been recreated since the current value was read")

// VersionCache remembers which version of each secret this process has read, and from which mount.
// That saves a request per login while the secrets are unchanged. The zero value is an empty cache.
// A VersionCache is not safe for concurrent use.
type VersionCache struct {
	versions map[string]secretVersion // keyed by secret name
}

// A secretVersion identifies a value in OpenBao, and the mount that it came from.
type secretVersion struct {
	path    string
	created int64
	mount   string
}

func (c *VersionCache) set(name string, v secretVersion) {
	if c.versions == nil {
		c.versions = map[string]secretVersion{}
	}
	c.versions[name] = v
}

// A reader reads secrets during one login, and decides whether an absent secret was deleted.
//
// A deleted version or a policy denial shows that an operator has removed the secret. A path
// without any versions does not, because every path in a recreated mount has no versions. Such a
// path counts as deleted only if kv/ is still the mount from which the host read the secret.
type reader struct {
	manager  *Manager
	client   *bao.Client
	session  *bao.Session
	cache    *VersionCache
	previous map[string]Record // records from before this login, keyed by secret name

	deletions map[string]time.Time // of the paths whose current version is deleted

	mountRequested bool
	mount          string // UUID of kv/; "" if unknown
}

func (m *Manager) newReader(login Login) *reader {
	return &reader{manager: m, client: login.Client, session: login.Session, cache: login.Versions, previous: m.Agent.LoadState().Secrets, deletions: map[string]time.Time{}}
}

// isAbsentOrDenied reports whether err means that a secret has no value, or that this host may not read it.
func isAbsentOrDenied(err error) bool {
	return errors.Is(err, bao.ErrNoValue) || errors.Is(err, bao.ErrReadDenied)
}

// mountOf returns the mount UUID to record for a secret that was just read.
func (r *reader) mountOf(name string) string { return cmp.Or(r.mount, r.previous[name].Mount) }

// read returns the host-specific value of a secret, or else the shared value, together with its
// path. It returns bao.ErrNoValue or bao.ErrReadDenied only if the host's files may be removed.
//
// read identifies the mount before it reads a value. Otherwise, if the mount were replaced in
// between, the value would be attributed to the new mount. The agent would then mistake its absence
// for a deletion.
//
// The mount need not be identified for a version that this process has read before. No other mount
// has a version with the same creation time.
func (r *reader) read(ctx context.Context, name string) (bao.Values, string, error) {
	cached, ok := r.cache.versions[name]
	if ok && !r.mountRequested {
		values, kvPath, err := r.lookUp(ctx, name)
		if err == nil && cached == (secretVersion{kvPath, values.Created, r.previous[name].Mount}) {
			return values, kvPath, nil
		}
		if _, requestFailed := errors.AsType[*bao.Error](err); requestFailed {
			return values, kvPath, err
		}
	}
	delete(r.cache.versions, name)
	r.identifyMount(ctx)
	values, kvPath, err := r.lookUp(ctx, name)
	if err == nil && values.Created != 0 && r.mount != "" {
		r.cache.set(name, secretVersion{kvPath, values.Created, r.mount})
	}
	return values, kvPath, err
}

// identifyMount requests the UUID of kv/, at most once per login.
func (r *reader) identifyMount(ctx context.Context) {
	if r.mountRequested {
		return
	}
	r.mountRequested = true
	mount, err := r.client.KVMountID(ctx, r.session)
	if err != nil { // not fatal: values can still be read, and confirmAbsent retries the request
		r.manager.Log.Debug("cannot identify the mount kv/", "error", err)
	}
	r.mount = mount
}

// lookUp reads a secret from the host-specific path, and falls back to the shared path.
func (r *reader) lookUp(ctx context.Context, name string) (bao.Values, string, error) {
	absentErr := bao.ErrReadDenied
	confirmed := false
	for _, prefix := range []string{"hosts/" + r.session.Host, "shared"} {
		kvPath := "kv/" + prefix + "/" + name
		values, err := r.client.ReadValues(ctx, r.session, prefix, name)
		if !isAbsentOrDenied(err) {
			return values, kvPath, err
		}
		if deleted, isDeleted := errors.AsType[bao.DeletedError](err); isDeleted {
			r.deletions[kvPath] = deleted.At
		}
		if errors.Is(err, bao.ErrNoValue) {
			absentErr = bao.ErrNoValue
		}
		if !errors.Is(err, bao.ErrNoVersions) {
			confirmed = true
		} else if kvPath == r.previous[name].Path {
			// Confirm the deletion before falling back to the shared path. The host-specific value
			// may only have been lost when kv/ was recreated.
			if err := r.confirmAbsent(ctx, name, kvPath); err != nil {
				return bao.Values{}, "", err
			}
			confirmed = true
		}
	}
	if !confirmed {
		if err := r.confirmAbsent(ctx, name, "kv/hosts/"+r.session.Host+"/"+name); err != nil {
			return bao.Values{}, "", err
		}
	}
	return bao.Values{}, "", absentErr
}

// confirmAbsent checks that a path without versions really means that the secret does not exist,
// and returns an error otherwise. It identifies the mount again, because kv/ may have been replaced
// since the first request.
func (r *reader) confirmAbsent(ctx context.Context, name, kvPath string) error {
	mount, err := r.client.KVMountID(ctx, r.session)
	if errors.Is(err, bao.ErrNotKV2) {
		return err
	}
	if !r.manager.mayHaveSecret(name) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s does not exist, and the mount kv/ cannot be identified: %w", kvPath, err)
	}
	if mount != r.previous[name].Mount {
		return errhint.Errorf("write the secret to "+kvPath+" again. To remove it from this host instead, write any value there and then delete it",
			"%s does not exist, but %w; the files are kept", kvPath, errMountReplaced)
	}
	return nil
}
