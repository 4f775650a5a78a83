// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/util/errhint"
)

// errMountReplaced means that a secret may be absent only because kv/ was rebuilt.
var errMountReplaced = errors.New("kv/ is not known to be the mount that the current value came from")

// A secretReader reads the secrets of one login, and decides whether an absent secret was deleted.
//
// A deleted version and a policy denial are evidence that an operator removed the secret. A path
// without any versions is not, because every path of a rebuilt mount looks like that. It counts as
// deleted only if kv/ is still the mount from which the host read its value.
type secretReader struct {
	agent   *Agent
	session *bao.Session
	last    map[string]secretRecord // by name, from before this login

	askedForMount bool
	mount         string // the UUID of kv/; "" if unknown
}

// A secretVersion identifies a value that this process has read, and the mount that it came from.
type secretVersion struct {
	path    string
	created int64
	mount   string
}

func (r *renewal) newSecretReader() *secretReader {
	return &secretReader{agent: r.agent, session: r.session, last: r.agent.recall().Secrets}
}

// mountOf returns the mount to record for a secret that was just read.
func (r *secretReader) mountOf(name string) string { return cmp.Or(r.mount, r.last[name].Mount) }

// read returns the host's own value, or else the shared one, and its path. It returns bao.ErrNoValue
// or bao.ErrNoReading only if the host's files may be removed.
//
// The mount must be identified before a value is read. In the other order, a value from a mount that
// was just replaced would be recorded as the new mount's, and the agent would take its absence for a
// deletion. A version that this process has read before needs no request for the mount: no other mount
// has a version with the same creation time.
func (r *secretReader) read(ctx context.Context, name string) (bao.Values, string, error) {
	known, ok := r.agent.secretVersions[name]
	if ok && !r.askedForMount {
		values, path, err := r.lookUp(ctx, name)
		if err == nil && known == (secretVersion{path, values.Created, r.last[name].Mount}) {
			return values, path, nil
		}
		if _, unanswered := errors.AsType[*bao.Error](err); unanswered {
			return values, path, err
		}
	}
	delete(r.agent.secretVersions, name)
	r.identifyMount(ctx)
	values, path, err := r.lookUp(ctx, name)
	if err == nil && values.Created != 0 && r.mount != "" {
		put(&r.agent.secretVersions, name, secretVersion{path, values.Created, r.mount})
	}
	return values, path, err
}

// identifyMount asks for the UUID of kv/, at most once per login.
func (r *secretReader) identifyMount(ctx context.Context) {
	if r.askedForMount {
		return
	}
	r.askedForMount = true
	mount, err := r.agent.bao.KVMountID(ctx, r.session)
	if err != nil { // values can still be read, and confirmAbsent asks again
		r.agent.log.Debug("cannot identify the mount kv/", "error", err)
	}
	r.mount = mount
}

// lookUp tries the host's own path, and then the shared path.
func (r *secretReader) lookUp(ctx context.Context, name string) (bao.Values, string, error) {
	missing := bao.ErrNoReading
	confirmed := false
	for _, folder := range []string{"hosts/" + r.session.Host, "shared"} {
		path := "kv/" + folder + "/" + name
		values, err := r.agent.bao.ReadValues(ctx, r.session, folder, name)
		if !isAny(err, bao.ErrNoValue, bao.ErrNoReading) {
			return values, path, err
		}
		if errors.Is(err, bao.ErrNoValue) {
			missing = bao.ErrNoValue
		}
		if !errors.Is(err, bao.ErrNoTrace) {
			confirmed = true
		} else if path == r.last[name].Path {
			// Confirm this now, so that the shared value does not replace a lost value of the host.
			if err := r.confirmAbsent(ctx, name, path); err != nil {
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
	return bao.Values{}, "", missing
}

// confirmAbsent returns nil if a path without versions means that the secret does not exist. It
// identifies the mount again, because kv/ may have been replaced since the first request.
func (r *secretReader) confirmAbsent(ctx context.Context, name, path string) error {
	mount, err := r.agent.bao.KVMountID(ctx, r.session)
	if errors.Is(err, bao.ErrNotKV2) {
		return err
	}
	if !r.agent.mayHaveSecret(name) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s does not exist, and the mount kv/ cannot be identified: %w", path, err)
	}
	if mount != r.last[name].Mount {
		return errhint.Errorf("write the secret to "+path+" again. To remove it from this host instead, write any value there and then delete it",
			"%s does not exist, but %w; the files are kept", path, errMountReplaced)
	}
	return nil
}
