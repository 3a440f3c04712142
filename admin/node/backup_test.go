package node

import (
	"path/filepath"
	"testing"

	"codis/admin"
)

func TestBackupsStayOutOfTheDataDirectory(t *testing.T) {
	n := new(Node)
	n.Config.Dir = filepath.Join(t.TempDir(), "data")
	for suffix, usable := range map[string]bool{"": false, "/rewind": false, "-backups": true} {
		if _, problem := n.testDestination(t.Context(), admin.BackupDestination{To: n.Config.Dir + suffix}, "cluster"); (problem == "") != usable {
			t.Errorf("data%s: got %q", suffix, problem)
		}
	}
}
