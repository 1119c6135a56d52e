"""Large attachments between shells."""
