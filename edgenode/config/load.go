package config

import "github.com/edgefleet/edgefleet/fleet/sys/configfile"

// Load reads and validates the configuration file at path. Errors have the form "<path>:<line>: <field>: <message>".
func Load(path string) (Settings, error) {
	s := beforeFile()
	err := configfile.Load(path, &s, func() error {
		s = s.withDefaults()
		return s.check()
	})
	if err != nil {
		return Settings{}, err
	}
	return s, nil
}
