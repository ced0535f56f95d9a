//! Many adapters over one base, behind OpenAI's routes.
