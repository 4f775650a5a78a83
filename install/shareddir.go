// SPDX-License-Identifier: Apache-2.0

package install

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/install/dirscan"
	"funlab.casa/omen/internal/util/errhint"
)

// checkSharedDir validates an installation into a directory from which a program loads every file.
// HAProxy, for example, does not start if it finds a certificate without a key there.
//
// It returns true if the program can load the files named in agent.toml. The installation must then
// write no other files to the directory. If the program cannot load them, a first installation
// fails, and later installations only log a warning.
func checkSharedDir(hs *hostState, reader dirscan.Reader, item Item) (namedFilesOnly bool, err error) {
	if err = checkSharedFiles(reader, item); err == nil {
		return true, nil
	}
	err = fmt.Errorf("certificate %s: %s reads every file in %s, %w", item.Name, reader.Name, hs.config.Set.Folder, err)
	if !hs.current.managed {
		return false, err
	}
	hs.config.Log.Warn("another program may fail to start", "error", err, "hint", errhint.Of(err))
	return false, nil
}

// checkSharedFiles returns an error if the item's files include one that reader cannot load, or
// lack one that it needs.
func checkSharedFiles(reader dirscan.Reader, item Item) error {
	files := item.Files
	if reader.Pair {
		if name, ok := strings.CutSuffix(files.Certificate, ".cert"); ok && files.Key == name+".key" {
			return nil
		}
		return errhint.Errorf(fmt.Sprintf("set certificate = %q and key = %q in [certificate.files]", item.Name+".cert", item.Name+".key"),
			"and needs the certificate and key as NAME.cert and NAME.key")
	}
	ownDirHint := fmt.Sprintf(`or use directory = "/etc/haproxy/omen", and in haproxy.cfg: bind :443 ssl crt /etc/haproxy/omen/%s.pem`, item.Name)
	if files.Combined == "" {
		return errhint.Errorf(fmt.Sprintf("set combined = %q in [certificate.files]; %s", item.Name+".pem", ownDirHint), "and needs the certificate and key in one file")
	}
	unusable := slices.DeleteFunc([]string{files.Certificate, files.Leaf, files.Intermediates, files.CA, files.PKCS12}, func(name string) bool { return name == "" })
	if files.Key != "" && path.Ext(files.Key) != ".key" { // HAProxy skips files that end in .key
		unusable = append(unusable, files.Key)
	}
	if len(unusable) == 0 {
		return nil
	}
	return errhint.Errorf(fmt.Sprintf("remove %s from [certificate.files]; %s", strings.Join(unusable, " and "), ownDirHint), "and does not start with %s there", unusable[0])
}
