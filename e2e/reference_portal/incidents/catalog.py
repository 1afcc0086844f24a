"""The variants, by set and by name."""

from incidents import cases, development, healthy, held_out, pairs

SETS = {
    "development": development.VARIANTS,
    "held-out": held_out.VARIANTS,
    "cases": cases.VARIANTS,
    "healthy": healthy.VARIANTS,
    "pairs": pairs.of(development.VARIANTS | held_out.VARIANTS | cases.VARIANTS),
}
VARIANTS = {name: variant for variants in SETS.values() for name, variant in variants.items()}
