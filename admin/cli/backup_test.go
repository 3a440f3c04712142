package cli

import (
	"context"
	"fmt"
	"testing"
	"time"

	"codis/admin/backup"
	"codis/admin/internal/setup"
)

func TestTimerYieldsOnlyToAWorkingSchedule(t *testing.T) {
	in := func(d time.Duration) string { return fmt.Sprintf(`{"next":%d}`, time.Now().Add(d).UnixMilli()) }
	for _, tc := range []struct {
		name, invocation, dir, reply string
		want                         bool
	}{
		{"daily", "1", setup.SystemBackups, in(24 * time.Hour), true},
		{"weekly", "1", setup.SystemBackups, in(100 * time.Hour), false},
		{"no schedule", "1", setup.SystemBackups, `{"next":null}`, false},
		{"failing", "1", setup.SystemBackups, `{"next":1,"error":"full"}`, false},
		{"own directory", "1", "/backup", in(time.Hour), false},
		{"typed", "", setup.SystemBackups, in(time.Hour), false},
	} {
		t.Setenv("INVOCATION_ID", tc.invocation)
		c := backup.Config{Dir: tc.dir, Keep: 7, Ask: func(context.Context, ...string) ([]byte, error) { return []byte(tc.reply), nil }}
		if got := new(session).replacesTimer(t.Context(), c); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}
