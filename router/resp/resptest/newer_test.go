package resptest

import "testing"

func TestDefaultServerRejectsWhatNewerProduces(t *testing.T) {
	newer, older := StartNewer(t), StartRedis(t).Client(t)
	hsetex := []string{"HSETEX", "h", "EX", "1000", "FIELDS", "1", "f", "v"}
	newer.Do(t, hsetex...)
	newer.Do(t, "SET", "k", "v")
	for _, command := range [][]string{hsetex, {"RESTORE", "k", "0", newer.Do(t, "DUMP", "k")}} {
		if _, err := older.Do(t.Context(), command...); err == nil {
			t.Errorf("the older server accepted %s", command[0])
		}
	}
}
