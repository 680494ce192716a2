"""What users bring, checked and made plain: models, and samples for them."""
