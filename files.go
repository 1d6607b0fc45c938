package memberlist

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// watchedFiles are files that a program changes while a node uses what is in them.
type watchedFiles struct {
	names []string
	limit int64 // bytes in each
	seen  []fileText
	texts []string // what poll reported last
}

// fileText is what was found in a file.
type fileText struct {
	text    string
	err     error // why it could not be read
	written time.Time
	pipe    bool // it can be read only once
}

// writingTime is how long after its last change a file may still be incomplete.
const writingTime = 5 * time.Second

// poll reads the files, and reports once whether they have changed or cannot be read. What was written just now has to
// be the same at two polls, since it can be incomplete.
func (f *watchedFiles) poll(now time.Time) (changed bool, err error) {
	first := f.seen == nil
	if first {
		f.seen = make([]fileText, len(f.names))
	}
	found, settled := make([]string, len(f.names)), true
	for i, name := range f.names {
		before := f.seen[i]
		if same := slices.Index(f.names, name); same < i {
			f.seen[i] = f.seen[same]
		} else if !before.pipe {
			f.seen[i] = readFile(name, f.limit, first)
		}
		file := &f.seen[i]
		if file.err != nil {
			file.text = file.err.Error()
		}
		found[i], err = file.text, cmp.Or(err, file.err)
		settled = settled && (file.text == before.text || file.err == nil && now.Sub(file.written) > writingTime)
	}
	if !first && (!settled || slices.Equal(found, f.texts)) {
		return false, nil
	}
	f.texts = found
	return true, err
}

var errNoPath = fmt.Errorf("the path of a file is empty, as that of a variable that is not set: %w", fs.ErrNotExist)

// errContentAsPath stands for a path that is not shown, since it is secret.
var errContentAsPath = fmt.Errorf("the path of a file is needed, and this looks like a key or a certificate itself: %w", fs.ErrNotExist)

// isContent reports whether a path looks like the content of a PEM file or a key file, in any format.
func isContent(path string) bool {
	if strings.Contains(path, "-----BEGIN") || isRawBytes(path) {
		return true
	}
	words := strings.FieldsFunc(path, func(r rune) bool { return isBlank(r) || strings.ContainsRune("=,[]{}#", r) })
	return slices.ContainsFunc(append(words, path), func(word string) bool {
		return !filepath.IsAbs(word) && isKeyText([]byte(word))
	})
}

// readFile reads a regular file of limited length or, if orPipe is set, a pipe to its end. Devices are errors.
func readFile(path string, limit int64, orPipe bool) (found fileText) {
	info, err := os.Stat(path)
	if err != nil && isContent(path) {
		err = errContentAsPath
	} else if sign := oddSign(path); err != nil && sign != "" {
		err = fmt.Errorf("%w (the path has %s)", err, sign)
	} else if path == "" {
		err = errNoPath
	}
	if err != nil {
		return fileText{err: err}
	}
	found.written, found.pipe = info.ModTime(), info.Mode()&os.ModeNamedPipe != 0
	if !info.Mode().IsRegular() && !(orPipe && found.pipe) {
		return fileText{err: fmt.Errorf("%s is not a regular file", path)}
	}
	file, err := os.Open(path)
	if err != nil {
		return fileText{err: err}
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, limit+1))
	if err == nil && int64(len(text)) > limit {
		err = newKindError(ErrTooLarge, "%s has more than %d bytes", path, limit)
	}
	if err != nil {
		return fileText{err: err}
	}
	found.text = string(text)
	return found
}

// replaceFile replaces a file. If the process or the machine stops at any time, either the old or the new file is
// there, and complete. A file that is mounted by itself, and one behind a symbolic link, can only be written in place.
func replaceFile(path, content string) error {
	mode := fs.FileMode(0o600)
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return writeFile(path, os.O_CREATE, mode, content)
	} else if err == nil {
		mode = info.Mode().Perm()
	}
	temporary := path + ".tmp"
	_ = os.Remove(temporary)
	err := writeFile(temporary, os.O_CREATE|os.O_EXCL, mode, content)
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		_ = os.Remove(temporary)
		inPlace := errors.Is(err, syscall.EBUSY) || errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission) ||
			isWindowsError(err, winSharing)
		if !inPlace || writeFile(path, 0, mode, content) != nil {
			return err
		}
	}
	// The new name is durable only after the directory is written. Not all systems can do that.
	if dir, err := os.Open(filepath.Dir(path)); err == nil {
		_ = dir.Sync()
		_ = dir.Close()
	}
	return nil
}

// writeFile writes over a file, and then cuts off the rest. So at no time it is empty.
func writeFile(path string, flags int, mode fs.FileMode, content string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|flags, mode)
	if err != nil {
		return err
	}
	_, err = io.WriteString(f, content)
	if err == nil {
		err = errors.Join(f.Truncate(int64(len(content))), f.Sync())
	}
	return errors.Join(err, f.Close())
}
